"""The health check for changes in celery beat or django-q that were not imported."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from django.db import DatabaseError, InterfaceError
from django.utils.translation import gettext as _

from distcron_app.queries.findings import Finding
from distcron_app.transfer.other_schedulers.scheduler_tables import (
    SchedulerSource,
    celery_beat,
    django_q,
)
from distcron_app.transfer.other_schedulers.source_changes import SourceChanges, find_changes

_COMMANDS = {"import-celery-beat": celery_beat, "import-django-q": django_q}
_MAX_LISTED = 5  # The number of entries that one finding names.


def check_imports() -> Iterator[Finding]:
    """Warn about the entries that were added, changed or removed since the last import."""
    for verb, source in _COMMANDS.items():
        command = f"python manage.py schedulerctl {verb}"
        try:
            changes = find_changes(source)
        except (DatabaseError, InterfaceError):
            raise  # The caller reports database errors, in the same way for every area.
        except Exception as error:  # noqa: BLE001 - importing the project's tasks can raise anything
            yield Finding.warning(
                "imports.readable",
                _("could not be read: %s") % str(error).strip().partition("\n")[0],
                subject=source.name,
                consequence=_("These checks were skipped."),
                fix=_("For details run: %s") % f"{command} --dry-run --traceback",
            )
        else:
            yield from _findings(source, changes, command)


def _findings(source: SchedulerSource, changes: SourceChanges, command: str) -> Iterator[Finding]:
    import_again = _("Import again: %s") % command
    pause = _(
        "To pause them, run: %s --pause-removed. If the move to distcron is complete, disable or "
        "remove the other entries too."
    )
    for code, names, text, consequence, fix in (
        (
            "imports.added",
            changes.added,
            _("added since the import: %s"),
            _("distcron does not run these entries."),
            import_again,
        ),
        (
            "imports.changed",
            changes.changed,
            _("changed since the import: %s"),
            _("These schedules do not follow the change."),
            import_again,
        ),
        (
            "imports.removed",
            changes.removed,
            _("removed since the import: %s"),
            _("distcron still runs these schedules."),
            pause % command,
        ),
    ):
        if names:
            yield Finding.warning(
                code,
                text % _listed(names),
                subject=source.name,
                consequence=consequence,
                fix=fix,
            )


def _listed(names: Sequence[str]) -> str:
    more = f", … ({len(names)})" if len(names) > _MAX_LISTED else ""
    return ", ".join(name[:100] for name in names[:_MAX_LISTED]) + more
