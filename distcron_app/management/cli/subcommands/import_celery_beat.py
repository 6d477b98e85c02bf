"""``schedulerctl import-celery-beat``."""

from typing import Any

from django.utils.translation import gettext_lazy

from distcron_app.management.cli.importing import (
    IMPORT_REPORT,
    add_scheduler_flags,
    import_from_scheduler,
)
from distcron_app.management.cli.output.console import Console
from distcron_app.queries.json_schema import Schemas
from distcron_app.transfer.other_schedulers.scheduler_tables import celery_beat

HELP = gettext_lazy("Import schedules from django-celery-beat.")
EXAMPLES = ("--dry-run", "--job shop.tasks.close=invoice_close --paused --yes")

SCHEMAS: Schemas = {"import-celery-beat": [IMPORT_REPORT]}


add_arguments = add_scheduler_flags


def handle(console: Console, options: dict[str, Any]) -> None:
    import_from_scheduler(console, options, "import-celery-beat", celery_beat)
