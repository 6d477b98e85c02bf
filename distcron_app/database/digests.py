"""Short values, computed by the database, that change with the content of rows.

They show whether a cached copy is current, also after writes that bypass the models.
"""

from collections.abc import Iterable
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Aggregate, Field
from django.db.models.sql.compiler import SQLCompiler

from distcron_app.database.instants import PortableFunc


class Digest(PortableFunc):
    """A hash of the expressions: text on SQLite, and an integer on other databases.

    Callers must cast JSON expressions to text.
    """

    output_field: Any = Field()

    # MD5 is avoided, because it is unavailable under FIPS and in recent versions of MySQL. Django
    # provides the SHA256 function on SQLite.
    templates = {
        "postgresql": "hash_record_extended(ROW(%(expressions)s), 0)",
        "mysql": "CRC32(JSON_ARRAY(%(expressions)s))",
        "sqlite": "SHA256(JSON_ARRAY(%(expressions)s))",
    }


class CombinedDigest(Aggregate):
    """An aggregate that combines the ``Digest`` values of a group of rows into one value."""

    function = "SUM"
    output_field: Any = Field()

    def as_sqlite(
        self, compiler: SQLCompiler, connection: BaseDatabaseWrapper, **options: Any
    ) -> Any:
        return super().as_sql(compiler, connection, function="GROUP_CONCAT")


def digest_sql(vendor: str, expressions: Iterable[str]) -> str:
    """Return the SQL of ``Digest``, for a hand-written statement."""
    return Digest.templates[vendor] % {"expressions": ", ".join(expressions)}
