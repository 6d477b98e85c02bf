"""Remove guards from PostgreSQL's fast claim, to show that the remaining ones are sufficient.

DISTCRON_SYSTEM_WITHOUT lists the guards to remove, separated by commas. For "unique_row", the
test also has to drop the constraint.
"""

import importlib
import os

# (statement, SQL fragment) pairs for each guard, as names in claim_postgres.
GUARDS = {
    "cursor": [
        ("_CLAIM_ORDINARY_SQL", "NEXT_RUN_GUARD"),
        ("_CLAIM_ORDINARY_SQL", "FENCING_GUARD"),
    ],
    "unique_row": [
        ("_CLAIM_ORDINARY_SQL", "UNIQUE_RUN_GUARD"),
    ],
}


def install() -> None:
    claim = importlib.import_module("distcron_app.lifecycle.claims.claim_postgres")
    for name in filter(None, os.environ.get("DISTCRON_SYSTEM_WITHOUT", "").split(",")):
        for statement, fragment in GUARDS[name]:
            sql, guard = getattr(claim, statement), getattr(claim, fragment)
            assert guard in sql, f"{statement} does not contain {fragment}"
            setattr(claim, statement, sql.replace(guard, ""))
