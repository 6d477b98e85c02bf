"""Refuse to migrate a database that stopped within the steps that one migration now replaces.

Django would leave that migration out and apply the later ones, so its tables would stay missing.
"""

from __future__ import annotations

from django.core.management import CommandError
from django.db import connections
from django.db.migrations.recorder import MigrationRecorder
from django.utils.translation import gettext as _

# The numbers of the first and the last step of each such migration.
_FOLDED = (("0001", "0009"), ("0011", "0017"))


def refuse_interrupted_upgrade(using: str) -> None:
    applied = MigrationRecorder(connections[using]).applied_migrations()
    numbers = {name[:4] for app, name in applied if app == "distcron"}
    for first, last in _FOLDED:
        steps = [number for number in numbers if first <= number <= last]
        if steps and last not in steps:
            message = _(
                "distcron's migrations stopped after %(number)s, and this version cannot continue "
                "from there. Install distcron 0.9.0 and run migrate, then upgrade again."
            )
            raise CommandError(message % {"number": max(steps)})
