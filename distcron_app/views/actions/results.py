"""Result messages of bulk actions, shared with the admin."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from django.contrib import messages
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.safestring import SafeData, SafeString
from django.utils.translation import gettext as _

from distcron_app.errors import BackfillMovedOn, InvalidBackfill, JobError, ScheduleBusy
from distcron_app.forms.actions import PauseForm
from distcron_app.forms.arguments import options_warning
from distcron_app.models import Backfill, Run, Schedule
from distcron_app.operations import actions, selections
from distcron_app.operations.backfills import BackfillPlan, BackfillRequest
from distcron_app.operations.batches import Batch
from distcron_app.queries.run_explanations.backfills import (
    describe_backfill_exclusions,
    describe_backfill_pace,
)
from distcron_app.queries.scheduling.consequences import describe_pause_end
from distcron_app.queries.scheduling.duplicates import find_duplicates
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.text.language import in_own_language
from distcron_app.views.page import add_message

# A result message: its django.contrib.messages level and its text.
type Message = tuple[int, str]

# Results beyond this number are reported only as counts.
_MAX_MESSAGES = 20


def warn_about_options(request: HttpRequest) -> None:
    """Warn if the submitted options of a management command contain shell syntax.

    Warn even if the form is invalid. The redisplayed form has the options in quotes, so its next
    submission would not cause the warning.
    """
    if warning := options_warning(request.POST):
        add_message(request, warning, level=messages.WARNING)


def change_schedules(
    action: actions.Action[..., Any],
    batch: Batch,
    options: Mapping[str, Any],
    visible: QuerySet[Schedule] | None = None,
) -> None:
    """Perform a bulk action on as many of the batch's schedules as fit in this request.

    If the action is refused for a schedule, that schedule is skipped, unless it is the only one
    selected. In that case, the error is raised. Messages name only ``visible`` schedules.
    """
    assert isinstance(action, actions.BulkAction)  # noqa: S101 - the others have their own function
    changed = selections.change(action, batch, options, skips_refused=batch.total > 1)
    stopped = (Schedule.State.INVALID, Schedule.State.EXHAUSTED)
    warnings = [
        (messages.WARNING, f"{schedule}: {translate_reason(schedule.state_reason)}")
        for schedule in changed
        if schedule.pk and schedule.state in stopped
    ]
    duplicates = find_duplicates((schedule for schedule in changed if schedule.pk), visible)
    warnings += [(messages.WARNING, str(each)) for each in duplicates]
    if action is actions.PAUSE and options.get("until") and batch.total <= _MAX_MESSAGES:
        warnings += _pause_ends(changed, options["until"], visible)
    _keep_results(batch, warnings)


def _pause_ends(
    paused: Sequence[Schedule], until: datetime, visible: QuerySet[Schedule] | None
) -> list[Message]:
    ids = [schedule.pk for schedule in paused]
    shown = ids if visible is None else visible.filter(pk__in=ids).values_list("pk", flat=True)
    ends = ((each, describe_pause_end(each, until)) for each in paused if each.pk in shown)
    return [(messages.INFO, f"{schedule}: {text}") for schedule, text in ends if text]


@in_own_language()
def pause_end_response(request: HttpRequest, schedules: Sequence[Schedule]) -> HttpResponse:
    """Answer the pause page's script, which sends the entered end with ``?pause_end``."""
    text = PauseForm(request.GET, schedules=schedules).describe_end()
    return HttpResponse(text, content_type="text/plain; charset=utf-8")


def run_schedules(
    batch: Batch, options: Mapping[str, Any], run_url: Callable[[int], str]
) -> list[Run]:
    """Queue a manual run of each of the batch's next schedules, and return the runs."""
    queued = []

    def link(run_id: int) -> str:
        text = _("run %s") % run_id
        url = options["user"].has_perm("distcron.view_run") and run_url(run_id)
        return format_html('<a href="{}">{}</a>', url, text) if url else text

    def queue(schedule: Schedule) -> Message:
        try:
            run = actions.RUN_NOW.perform(schedule, **options)
        except ScheduleBusy as busy:
            text = (
                _("{}: busy, blocked by {} of {}.") if busy.other else _("{}: busy, blocked by {}.")
            )
            return messages.WARNING, format_html(text, schedule, link(busy.blocked_by), busy.other)
        queued.append(run)
        return messages.SUCCESS, format_html(_("{}: {} is queued."), schedule, link(run.pk))

    perform_each(batch, queue)
    return queued


def perform_each(batch: Batch, perform: Callable[[Schedule], Message | None]) -> None:
    """Call ``perform`` for the batch's next schedules, and report each error without stopping."""

    def step(schedules: Sequence[Schedule]) -> None:
        (schedule,) = schedules
        try:
            result = perform(schedule)
        except BackfillMovedOn as error:
            result = messages.WARNING, str(error)
        except (actions.MissingPermission, JobError, InvalidBackfill) as error:
            result = messages.ERROR, format_html(_("{}: skipped. {}"), schedule, error)
        _keep_results(batch, [result] if result else [])

    batch.process(Schedule.objects.select_related("calendar"), step)


def why_unchanged(
    action: actions.Action[..., Any], user: Any, schedules: Sequence[Schedule], batch: Batch
) -> list[tuple[Schedule, str]]:
    """Return each schedule with the reason why the action will skip it, or "" if it will not."""
    return [
        (schedule, refusal if action.selects(schedule, batch) else _("nothing to do"))
        for schedule, refusal in zip(schedules, action.refusals(user, schedules), strict=True)
    ]


def summarize(action: actions.Action[..., Any], batch: Batch) -> list[Message]:
    """Return messages that report the batch's results, over all of its requests so far."""
    counts = zip((messages.SUCCESS, messages.INFO), action.summarize(batch), strict=True)
    results: list[Message] = [(level, text) for level, text in counts if text]
    results += [(messages.WARNING, text) for text in batch.describe_skipped()]
    results += [
        (level, SafeString(text) if is_html else text)
        for level, text, is_html in batch.notes.get("shown", ())
    ]
    if hidden := batch.notes.get("hidden"):
        results.append(
            (messages.INFO, _("Not shown: %(done)s succeeded, %(refused)s failed.") % hidden)
        )
    return results


def _keep_results(batch: Batch, results: Iterable[Message]) -> None:
    """Store result messages in the batch, so that they can be shown when it has finished.

    Beyond ``_MAX_MESSAGES``, messages are only counted. Successes are dropped before problems.
    """
    shown = batch.notes.setdefault("shown", [])
    shown += [(level, str(text), isinstance(text, SafeData)) for level, text in results]
    if len(shown) > _MAX_MESSAGES:
        shown.sort(key=lambda result: result[0] == messages.SUCCESS)
        hidden = batch.notes.setdefault("hidden", {"done": 0, "refused": 0})
        for level, _text, _is_html in shown[_MAX_MESSAGES:]:
            hidden["done" if level == messages.SUCCESS else "refused"] += 1
        del shown[_MAX_MESSAGES:]


def describe_pace(request: BackfillRequest | Backfill) -> str:
    return describe_backfill_pace(
        overlap=request.overlap, most_active=request.most_active, per_minute=request.per_minute
    )


def describe_exclusions(plan: BackfillPlan) -> list[str]:
    return list(
        describe_backfill_exclusions(
            existing=plan.existing,
            excluded=plan.excluded,
            upcoming=plan.upcoming,
            outside=plan.outside,
            repeated=plan.repeated,
        )
    )
