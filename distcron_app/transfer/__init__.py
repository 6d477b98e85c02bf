"""Import and export schedules.

Each source is read into ``ImportEntry`` entries, which ``import_schedules()`` saves. An entry that
cannot be translated carries a problem, and one that loses something in translation carries a note.

The subpackages read crontabs, other schedulers and definitions in code. The modules here read
export documents, and validate and save the entries of every source.
"""

from typing import TYPE_CHECKING

from distcron_app import lazy
from distcron_app.timetable.crontab import disabled_lines

if TYPE_CHECKING:
    from distcron_app.transfer.allowlists import runs_anything
    from distcron_app.transfer.calendars import import_calendars
    from distcron_app.transfer.crontab.crontab_export import as_crontab
    from distcron_app.transfer.crontab.crontabs import ParsedCrontab, read_crontab
    from distcron_app.transfer.documents import (
        VERSION,
        editable_text,
        export_document,
        parse_edited,
        read_document,
        to_yaml,
    )
    from distcron_app.transfer.importer import COLUMNS, ImportEntry, ImportResult, import_schedules
    from distcron_app.transfer.loading import parse_document
    from distcron_app.transfer.other_schedulers.scheduler_tables import (
        SchedulerSource,
        celery_beat,
        django_q,
    )

__all__ = [
    "COLUMNS",
    "VERSION",
    "ImportEntry",
    "ImportResult",
    "ParsedCrontab",
    "SchedulerSource",
    "as_crontab",
    "celery_beat",
    "disabled_lines",
    "django_q",
    "editable_text",
    "export_document",
    "import_calendars",
    "import_schedules",
    "parse_document",
    "parse_edited",
    "read_crontab",
    "read_document",
    "runs_anything",
    "to_yaml",
]

lazy.exports(
    __name__,
    {
        "allowlists": ["runs_anything"],
        "calendars": ["import_calendars"],
        "crontab.crontab_export": ["as_crontab"],
        "crontab.crontabs": ["ParsedCrontab", "read_crontab"],
        "documents": [
            "VERSION",
            "editable_text",
            "export_document",
            "parse_edited",
            "read_document",
            "to_yaml",
        ],
        "importer": ["COLUMNS", "ImportEntry", "ImportResult", "import_schedules"],
        "loading": ["parse_document"],
        "other_schedulers.scheduler_tables": ["SchedulerSource", "celery_beat", "django_q"],
    },
)
