"""Object lookups for views, with explanatory 404 messages."""

from collections.abc import Callable

from django.http import Http404, HttpRequest
from django.utils.translation import gettext as _

from distcron_app.errors import ConfigurationError
from distcron_app.models import Backfill, Run, Schedule
from distcron_app.operations.permissions import VIEW_LOCK
from distcron_app.queries.history.attempts import attempt_output
from distcron_app.queries.history.run_search import with_schedule_and_node
from distcron_app.queries.locks.types import LockReport


def schedule_or_404(schedule_id: int) -> Schedule:
    schedule = Schedule.objects.select_related("calendar").filter(pk=schedule_id).first()
    if schedule is None:
        raise Http404(_("Schedule %s does not exist. It may have been deleted.") % schedule_id)
    return schedule


def run_or_404(run_id: int) -> Run:
    run = Run.objects.select_related("schedule", "node").filter(pk=run_id).first()
    if run is None:
        raise run_not_found(run_id)
    return run


def backfill_or_404(backfill_id: int) -> Backfill:
    backfill = Backfill.objects.select_related("schedule").filter(pk=backfill_id).first()
    if backfill is None:
        message = _("Backfill %s does not exist. It may have been pruned.")
        raise Http404(message % backfill_id)
    return backfill


def run_not_found(run_id: int) -> Http404:
    return Http404(_("Run %s does not exist. It may have been pruned.") % run_id)


def zone_name(schedule: Schedule | None) -> str:
    """Return the schedule's time zone name, or "" for a deleted schedule."""
    return schedule.timezone if schedule else ""


def requested_output(request: HttpRequest, run_id: int) -> tuple[Run, str]:
    """Return a run and the output of the attempt in ``?attempt=``, by default the latest.

    Raise Http404 if the run or the attempt does not exist.
    """
    run = with_schedule_and_node(Run.objects.filter(pk=run_id)).first()
    if run is None:
        raise run_not_found(run_id)
    attempt = request.GET.get("attempt")
    try:
        return run, attempt_output(run, int(attempt) if attempt else None)
    except ValueError as error:
        raise Http404(_("The attempt must be a whole number, starting at 1.")) from error
    except LookupError as error:
        raise Http404(str(error)) from error


def visible_locks(request: HttpRequest, read: Callable[[], LockReport]) -> LockReport | None:
    """Return the report from ``read``, or None if the user may not view locks."""
    try:
        return read() if request.user.has_perm(VIEW_LOCK) else None
    except ConfigurationError:
        return None  # Ignore invalid settings here; the locks page shows the error.
