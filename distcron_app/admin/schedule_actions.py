"""The schedule actions of the admin, with their icons, previews and results."""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Any

from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.utils.html import format_html
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.admin import base, display
from distcron_app.admin.actions import ActionPreview, AdminAction
from distcron_app.admin.navigation import DashboardLinksMixin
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
    describe_exclusions,
    describe_pace,
    pause_end_response,
    perform_each,
    run_schedules,
    summarize,
)

# The actions that have a button on the change form.
_OBJECT_TOOLS = ("run", "pause", "resume", "backfill", "duplicate")
# Count at most this many runs, because counting a million would slow the confirmation page.
_MAX_COUNTED_RUNS = 10_000


class RunNow(AdminAction):
    action = actions.RUN_NOW
    name = verb = "run"
    icon = "M9 1.5L3.5 9H7.5L7 14.5 12.5 7H8.5z"

    def context(self, schedule_ids: Sequence[int]) -> dict[str, Any]:
        return {"tested_id": schedule_ids[0] if len(schedule_ids) == 1 else None}

    def change(self, options: dict[str, Any]) -> None:
        self.created += run_schedules(self.target, options, _run_url(self.site))


class Pause(AdminAction):
    action = actions.PAUSE
    name = verb = "pause"
    icon = "M5.5 3.5v9M10.5 3.5v9"

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        if "pause_end" in request.GET:
            return self.refuse() or pause_end_response(request, self.schedules)
        return super().get(request)

    def context(self, schedule_ids: Sequence[int]) -> dict[str, Any]:
        ids = self.target.ids
        return {"pause_end_url": len(ids) == 1 and f"{self.url(self.site)}?ids={ids[0]}&pause_end"}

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

    def context(self, schedule_ids: Sequence[int]) -> dict[str, Any]:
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
    name = verb = key_verb = "backfill"
    icon = "M3.5 9a4.7 4.7 0 1 0 1.4-4.3L3 6.4M3 3v3.4h3.4"
    # The preview allows few schedules, because each can have thousands of scheduled times.
    preview_limit = 50

    def get_preview(self, options: dict[str, Any]) -> ActionPreview:
        request, zone = options["request"], common_zone(self.allowed)
        allowed = (each for each in self.allowed if self.action.allows(options["user"], each))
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

    def change(self, options: dict[str, Any]) -> None:
        pairs = (part.split(":") for part in self.target.notes["agreed"].split(","))
        counts = {int(pk): int(count) for pk, count in pairs}

        def queue(schedule: Schedule) -> Message | None:
            self.action.check(options["user"], schedule)
            if not counts.get(schedule.pk):
                return None
            confirmed: dict[str, Any] = options | {"expected": counts[schedule.pk]}
            backfill = self.action.perform(schedule, **confirmed)
            self.created.append(backfill)
            count = backfill.planned
            text = ngettext(
                "%(name)s: %(count)s run is queued.", "%(name)s: %(count)s runs are queued.", count
            )
            return messages.SUCCESS, text % {"name": schedule, "count": group_digits(count)}

        perform_each(self.target, queue)


class Duplicate(AdminAction):
    action = actions.DUPLICATE
    name = "duplicate"
    verb = "add"
    icon = "M5.5 5.5h7.5v7.5H5.5zM3 10.5V3h7.5"

    def change(self, options: dict[str, Any]) -> None:
        def duplicate(schedule: Schedule) -> Message:
            copy = actions.DUPLICATE.perform(schedule, **options)
            self.created.append(copy)
            link = display.link(copy, copy, site=self.site)
            text = _("{}: copied as {}, paused. Save your changes to the copy, then resume it.")
            return messages.SUCCESS, format_html(text, schedule, link)

        perform_each(self.target, duplicate)


class MoveToZone(AdminAction):
    action = actions.MOVE_TO_ZONE
    name = "zone"
    verb = "change"
    key_verb = "move_to_zone"
    icon = "M8 2.5a5.5 5.5 0 1 0 .01 0M8 5v3l2 1.5"
    changes_definition = True
    # Previewing a schedule takes a few milliseconds, so this many still fit in one request.
    preview_limit = 1000

    def get_preview(self, options: dict[str, Any]) -> ActionPreview:
        zone, now = options["timezone"], database_now()
        moves = {
            schedule.pk: _describe_move(schedule, zone, now)
            for schedule in self.allowed
            if self.action.applies_to(schedule)
            and self.action.allows(options["user"], schedule)
            and schedule.timezone != zone
        }
        text = ngettext(
            "%(count)d schedule moves to %(zone)s.",
            "%(count)d schedules move to %(zone)s.",
            len(moves),
        )
        return ActionPreview(
            notes={each.pk: _("already in this time zone") for each in self.allowed} | moves,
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

    def context(self, schedule_ids: Sequence[int]) -> dict[str, Any]:
        return {
            "related": describe_rows(deleted_with(schedule_ids)),
            "followers_warning": followers_warning(follower_keys(schedule_ids, self.visible)),
        }

    def own_refusals(self) -> dict[int, str]:
        request, site, schedules = self.request, self.model_admin.admin_site, self.allowed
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


ADMIN_ACTIONS: dict[str, type[AdminAction]] = {
    each.name: each
    for each in (RunNow, Pause, Resume, StartBackfill, Duplicate, MoveToZone, Delete)
}


def confirm(
    model_admin: DashboardLinksMixin,
    request: HttpRequest,
    name: str,
    ids: Sequence[int] | None = None,
) -> HttpResponseBase:
    """Show the confirmation page of the action ``name``, or handle its POST.

    Raise Http404 for an unknown action and PermissionDenied for a forbidden one.
    """
    if name not in ADMIN_ACTIONS:
        raise Http404
    if not model_admin.has_view_or_change_permission(request):
        raise PermissionDenied
    page = ADMIN_ACTIONS[name](model_admin, ids)
    page.action.check(request.user)
    page.setup(request)
    return page.dispatch(request)


def offered_actions(
    model_admin: DashboardLinksMixin,
    request: HttpRequest,
    schedules: Sequence[Schedule],
    names: Iterable[str] = tuple(ADMIN_ACTIONS),
) -> dict[int, list[type[AdminAction]]]:
    """Map each schedule's id to the actions that apply to it and that the user may perform."""
    offered: dict[int, list[type[AdminAction]]] = {each.pk: [] for each in schedules}
    for item in (ADMIN_ACTIONS[name] for name in names):
        forbidden = item.forbidden(model_admin, request, schedules)
        refusals = item.action.refusals(request.user, schedules)
        for schedule, refusal in zip(schedules, refusals, strict=True):
            if item.action.applies_to(schedule) and not refusal and schedule.pk not in forbidden:
                offered[schedule.pk].append(item)
    return offered


def object_tools(
    model_admin: DashboardLinksMixin, request: HttpRequest, schedule: Schedule
) -> list[dict[str, str]]:
    """Return the URL and label of each action button on the schedule's change form."""
    site = model_admin.admin_site.name
    return [
        {"url": f"{each.url(site)}?ids={schedule.pk}", "label": str(each.action.label)}
        for each in offered_actions(model_admin, request, [schedule], _OBJECT_TOOLS)[schedule.pk]
    ]


def run_saved(request: HttpRequest, schedule: Schedule, key: str | None, site: str) -> None:
    """Queue a manual run of a schedule that was just saved, and show the result."""
    batch = Batch(ids=[schedule.pk])
    run_schedules(batch, {**base.authorship(request), "idempotency_key": key}, _run_url(site))
    for level, text in summarize(actions.RUN_NOW, batch):
        messages.add_message(request, level, text)


def _run_url(site: str) -> Callable[[int], str]:
    return lambda pk: display.admin_url(Run(pk=pk), "change", site=site)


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
