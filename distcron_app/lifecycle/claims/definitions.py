"""The schedule columns from which a node decides what to run, and their digest.

A claim compares the digest to detect that the row has changed since the node read it. The id and
version are not enough, because ``flush``, ``loaddata`` and a restore can reuse both for other
values.
"""

from django.db.models import TextField
from django.db.models.functions import Cast

from distcron_app.database.digests import Digest, digest_sql
from distcron_app.lifecycle.types import SNAPSHOT_COLUMNS
from distcron_app.models import TIMETABLE_FIELDS
from distcron_app.timetable.planning import POLICY_COLUMNS

RULE_COLUMNS = (*POLICY_COLUMNS, *TIMETABLE_FIELDS)
_COLUMNS = ("version", "concurrency_key", *RULE_COLUMNS, *SNAPSHOT_COLUMNS)
# These casts must match what Django writes for Cast(), so that the raw SQL and the ORM expression
# give the same digest.
_ARGUMENTS_SQL = {
    "postgresql": "{}::text",
    "mysql": "CAST({} AS char)",
    "sqlite": "CAST({} AS text)",
}

DEFINITION_DIGEST = Digest(
    *(Cast(name, TextField()) if name == "arguments" else name for name in _COLUMNS)
)


def definition_digest_sql(vendor: str, table: str) -> str:
    """Return ``DEFINITION_DIGEST`` as SQL. ``table`` is the name or alias of the schedule table."""
    columns = {name: f"{table}.{name}" for name in _COLUMNS}
    columns["arguments"] = _ARGUMENTS_SQL[vendor].format(columns["arguments"])
    return digest_sql(vendor, columns.values())
