"""The presentation of schedule actions in the admin: icons, previews and results."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, ClassVar

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.functional import Promise
from django.utils.html import format_html
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.admin import display
from distcron_app.admin.permissions import permission_test
from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.forms.actions import common_zone
from distcron_app.models import Run, Schedule
from distcron_app.operations import actions
from distcron_app.operations.backfills import BackfillPlan, plan_backfill
from distcron_app.operations.batches import Batch
from distcron_app.operations.edits import plan_zone_move
from distcron_app.operations.pauses import missed_while_paused
from distcron_app.queries.chains.lost_parents import follower_keys, followers_warning
from distcron_app.queries.monitoring.backlog import count_held, describe_held
from distcron_app.queries.run_explanations.upcoming import describe_pause_policy
from distcron_app.queries.scheduling.dropped_work import (
    describe_dropped_one_offs,
    describe_skipping_followers,
)
from distcron_app.queries.scheduling.related_rows import (
    deleted_with,
    deleted_with_each,
    describe_rows,
    load,
    protections,
)
from distcron_app.queries.selections import count_pause_reasons
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.actions.results import (
    Message,
    change_schedules,
    describe_exclusions,
    describe_pace,
    perform_each,
    run_schedules,
)

# Count at most this many runs, because counting a million would slow the confirmation page.
_MAX_COUNTED_RUNS = 10_000


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Submission:
    """The input of ``AdminAction.perform()``, from a submitted confirmation form.

    ``options`` are the keyword arguments for the action, and ``site`` is the admin site's name.
    """

    batch: Batch
    options: Mapping[str, Any]
    site: str
    preview_token: str = ""
    # The schedules that the user may see, or None for all.
    visible: QuerySet[Schedule] | None = None
    # perform() appends the runs, backfills or schedules that it creates.
    created: list[Any] = dataclasses.field(default_factory=list)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ActionPreview:
    """The expected effect of an action, with ``notes`` by schedule id.

    ``token`` identifies that effect. The form posts it back, and the action proceeds only if a
    freshly computed preview has the same token.
    """

    notes: Mapping[int, str]
    summary: str
    token: str
    is_empty: bool = False


class AdminAction:
    """An action on the schedule list. ``name`` identifies it in the URL."""

    action: ClassVar[actions.Action[..., Any]]
    name: ClassVar[str]
    verb: ClassVar[str]  # The verb in the ModelAdmin's has_<verb>_permission() method.
    # The path data of a stroked 16 by 16 SVG icon. If it is empty, the label is shown.
    icon: ClassVar[str]
    # Whether the action changes the definition, and so does not apply to schedules defined in code.
    changes_definition: ClassVar[bool] = False
    # For an action with a preview, the maximum number of selected schedules. The preview of all of
    # them is computed in one request.
    preview_limit: ClassVar[int | None] = None

    @property
    def label(self) -> Promise:
        return self.action.label

    def is_offered(self, user: Any, schedule: Schedule) -> bool:
        return self.action.applies_to(schedule) and self.action.allows(user, schedule)

    def forbidden(
        self,
        model_admin: admin.ModelAdmin[Schedule],
        request: HttpRequest,
        schedules: Iterable[Schedule],
    ) -> set[int]:
        """Return the ids of the schedules for which the admin class refuses the action."""
        allows = permission_test(model_admin, request, self.verb)
        return {
            each.pk
            for each in schedules
            if not (model_admin.has_view_or_change_permission(request, each) and allows(each))
        }

    def description(self, schedule_ids: Sequence[int]) -> str:
        return str(self.action.description)

    def context(self, schedule_ids: Sequence[int], visible: QuerySet[Schedule]) -> dict[str, Any]:
        """Return further context for the confirmation page."""
        return {}

    def refusals(
        self, request: HttpRequest, site: admin.AdminSite, schedules: Sequence[Schedule]
    ) -> dict[int, str]:
        """Map the id of each schedule that the action must skip to the reason.

        For example, a related object in the project may prevent a schedule's deletion.
        """
        return {}

    def note(self, schedule: Schedule, now: datetime) -> str:
        """Return a remark to show next to the schedule on the confirmation page."""
        return ""

    def preview(
        self, schedules: Sequence[Schedule], options: Mapping[str, Any]
    ) -> ActionPreview | None:
        """Return the preview to confirm in a second step, if any. May raise InvalidBackfill."""
        return None

    def perform(self, submission: Submission) -> None:
        """Perform the action on as many of the batch's schedules as fit in this request."""
        change_schedules(self.action, submission.batch, submission.options, submission.visible)


class RunNow(AdminAction):
    action = actions.RUN_NOW
    name = verb = "run"
    icon = "M9 1.5L3.5 9H7.5L7 14.5 12.5 7H8.5z"

    def context(self, schedule_ids: Sequence[int], visible: QuerySet[Schedule]) -> dict[str, Any]:
        return {"tested_id": schedule_ids[0] if len(schedule_ids) == 1 else None}

    def perform(self, submission: Submission) -> None:
        runs = run_schedules(
            submission.batch,
            submission.options,
            lambda pk: display.admin_url(Run(pk=pk), "change", site=submission.site),
        )
        submission.created.extend(runs)


class Pause(AdminAction):
    action = actions.PAUSE
    name = verb = "pause"
    icon = "M5.5 3.5v9M10.5 3.5v9"

    def note(self, schedule: Schedule, now: datetime) -> str:
        return describe_pause_policy(schedule) if schedule.has_timetable else ""


class Resume(AdminAction):
    action = actions.RESUME
    name = "resume"
    verb = "pause"
    icon = ""  # Show the label, because a "play" triangle would be mistaken for "Run now".

    def description(self, schedule_ids: Sequence[int]) -> str:
        warning = describe_dropped_one_offs(schedule_ids)
        held = describe_held(count_held(schedule_ids))
        return " ".join(filter(None, (super().description(schedule_ids), held, warning)))

    def context(self, schedule_ids: Sequence[int], visible: QuerySet[Schedule]) -> dict[str, Any]:
        return {"pause_reasons": count_pause_reasons(schedule_ids)}

    def note(self, schedule: Schedule, now: datetime) -> str:
        try:
            schedule.timetable()
        except TimetableError as error:
            return str(error)
        missed = missed_while_paused(schedule, now=now)
        if not missed:
            return _("no missed runs")
        text = ngettext(
            "%(count)d missed run: %(policy)s", "%(count)d missed runs: %(policy)s", missed.count
        )
        is_misfire = schedule.on_resume == Schedule.OnResume.MISFIRE
        policy = schedule.get_misfire_display() if is_misfire else _("skipped by default")
        return text % {"count": missed.count, "policy": policy}


class StartBackfill(AdminAction):
    action = actions.BACKFILL
    name = verb = "backfill"
    icon = "M3.5 9a4.7 4.7 0 1 0 1.4-4.3L3 6.4M3 3v3.4h3.4"
    # The preview allows few schedules, because each can have thousands of scheduled times.
    preview_limit = 50

    def preview(self, schedules: Sequence[Schedule], options: Mapping[str, Any]) -> ActionPreview:
        request, zone = options["request"], common_zone(schedules)
        allowed = (each for each in schedules if self.action.allows(options["user"], each))
        plans = {schedule.pk: plan_backfill(schedule, request) for schedule in allowed}
        total = sum(plan.count for plan in plans.values())
        text = ngettext("This would queue %s run.", "This would queue %s runs.", total)
        period = " – ".join(
            display.local_time(at, zone) for at in (request.first_at, request.last_at)
        )
        return ActionPreview(
            notes={pk: _describe_plan(pk, plan) for pk, plan in plans.items()},
            summary=f"{text % group_digits(total)} {period}. {capfirst(describe_pace(request))}.",
            token=",".join(f"{pk}:{plan.count}" for pk, plan in plans.items()),
            is_empty=not total,
        )

    def perform(self, submission: Submission) -> None:
        pairs = (part.split(":") for part in submission.preview_token.split(","))
        counts = {int(pk): int(count) for pk, count in pairs}

        def queue(schedule: Schedule) -> Message | None:
            self.action.check(submission.options["user"], schedule)
            if not counts.get(schedule.pk):
                return None
            options = {**submission.options, "expected": counts[schedule.pk]}
            backfill = actions.BACKFILL.perform(schedule, **options)
            submission.created.append(backfill)
            count = backfill.planned
            text = ngettext(
                "%(name)s: %(count)s run is queued.", "%(name)s: %(count)s runs are queued.", count
            )
            return messages.SUCCESS, text % {"name": schedule, "count": group_digits(count)}

        perform_each(submission.batch, queue)


class Duplicate(AdminAction):
    action = actions.DUPLICATE
    name = "duplicate"
    verb = "add"
    icon = "M5.5 5.5h7.5v7.5H5.5zM3 10.5V3h7.5"

    def perform(self, submission: Submission) -> None:
        def duplicate(schedule: Schedule) -> Message:
            copy = actions.DUPLICATE.perform(schedule, **submission.options)
            submission.created.append(copy)
            link = display.link(copy, copy, site=submission.site)
            text = _("{}: copied as {}, paused. Save your changes to the copy, then resume it.")
            return messages.SUCCESS, format_html(text, schedule, link)

        perform_each(submission.batch, duplicate)


class MoveToZone(AdminAction):
    action = actions.MOVE_TO_ZONE
    name = "zone"
    verb = "change"
    icon = "M8 2.5a5.5 5.5 0 1 0 .01 0M8 5v3l2 1.5"
    changes_definition = True
    # Previewing a schedule takes a few milliseconds, so this many still fit in one request.
    preview_limit = 1000

    def preview(self, schedules: Sequence[Schedule], options: Mapping[str, Any]) -> ActionPreview:
        zone, now = options["timezone"], database_now()
        moves = {
            schedule.pk: _describe_move(schedule, zone, now)
            for schedule in schedules
            if self.is_offered(options["user"], schedule) and schedule.timezone != zone
        }
        text = ngettext(
            "%(count)d schedule moves to %(zone)s.",
            "%(count)d schedules move to %(zone)s.",
            len(moves),
        )
        return ActionPreview(
            notes={schedule.pk: _("already in this time zone") for schedule in schedules} | moves,
            summary=text % {"count": len(moves), "zone": zone},
            token=zone,
            is_empty=not moves,
        )


class Delete(AdminAction):
    action = actions.DELETE
    name = verb = "delete"
    icon = "M4 4l8 8M12 4l-8 8"
    changes_definition = True

    def description(self, schedule_ids: Sequence[int]) -> str:
        runs = Run.objects.filter(schedule__in=inline_ids(schedule_ids)).order_by()
        count = runs[: _MAX_COUNTED_RUNS + 1].count()
        if count > _MAX_COUNTED_RUNS:
            text = _("More than %s runs are recorded.")
        else:
            text = ngettext("%s run is recorded.", "%s runs are recorded.", count)
        return f"{text % group_digits(min(count, _MAX_COUNTED_RUNS))} {self.action.description}"

    def context(self, schedule_ids: Sequence[int], visible: QuerySet[Schedule]) -> dict[str, Any]:
        return {
            "related": describe_rows(deleted_with(schedule_ids)),
            "followers_warning": followers_warning(follower_keys(schedule_ids, visible)),
        }

    def refusals(
        self, request: HttpRequest, site: admin.AdminSite, schedules: Sequence[Schedule]
    ) -> dict[int, str]:
        refusals = protections(each for each in schedules if not each.is_in_code)
        related = deleted_with_each(each.pk for each in schedules)
        # As on Django's delete page, the ModelAdmin of each related object must allow its deletion.
        rows = load(row for each in related.values() for row in each if site.is_registered(row[0]))
        kept = {
            row
            for row, each in rows.items()
            if not site.get_model_admin(row[0]).has_delete_permission(request, each)
        }
        message = _("“%(name)s” cannot be deleted, because you may not delete its %(objects)s.")
        missing = self.action.refusals(request.user, schedules)
        for schedule, refusal in zip(schedules, missing, strict=True):
            if refusal:
                refusals[schedule.pk] = refusal
            elif own := kept.intersection(related.get(schedule.pk, ())):
                objects = min(str(model._meta.verbose_name_plural) for model, _pk in own)
                refusals[schedule.pk] = message % {"name": schedule.key, "objects": objects}
        return refusals


ADMIN_ACTIONS: dict[str, AdminAction] = {
    action.name: action
    for action in (
        RunNow(),
        Pause(),
        Resume(),
        StartBackfill(),
        Duplicate(),
        MoveToZone(),
        Delete(),
    )
}


def _describe_plan(schedule_id: int, plan: BackfillPlan) -> str:
    text = ngettext("%(count)s run", "%(count)s runs", plan.count)
    warning = describe_skipping_followers([schedule_id], plan.count)
    parts = (text % {"count": group_digits(plan.count)}, *describe_exclusions(plan), warning)
    return " · ".join(filter(None, parts))


def _describe_move(schedule: Schedule, zone: str, now: datetime) -> str:
    try:
        move = plan_zone_move(schedule, zone, now)
    except TimetableError as error:
        return str(error)
    if move.before is None and move.after is None:
        return _("has no next run")
    new_zone = display.display_zone(Schedule(timezone=zone))
    before = display.instant(move.before, display.display_zone(schedule))
    text = format_html(_("next run: {} → {}"), before, display.instant(move.after, new_zone))
    warning = move.after and schedule.calendar and schedule.calendar.date_warning(move.after, zone)
    return format_html("{} <strong>{}</strong>", text, warning) if warning else text
