"""``schedulerctl import-django-q``."""

from typing import Any

from django.utils.translation import gettext_lazy

from distcron_app.management.cli.importing import (
    IMPORT_REPORT,
    add_scheduler_flags,
    import_from_scheduler,
)
from distcron_app.management.cli.output.console import Console
from distcron_app.queries.json_schema import Schemas
from distcron_app.transfer.other_schedulers.scheduler_tables import django_q

HELP = gettext_lazy("Import schedules from django-q2.")
EXAMPLES = ("--dry-run", "--job shop.jobs.close=invoice_close --paused --yes")

SCHEMAS: Schemas = {"import-django-q": [IMPORT_REPORT]}


add_arguments = add_scheduler_flags


def handle(console: Console, options: dict[str, Any]) -> None:
    import_from_scheduler(console, options, "import-django-q", django_q)
