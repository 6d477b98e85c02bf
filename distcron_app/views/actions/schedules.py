"""Run, pause, resume or delete schedules. A single schedule is a batch of one."""

import functools
from datetime import datetime
from typing import Any, ClassVar

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf.routes import page_url
from distcron_app.forms.actions import ActionForm
from distcron_app.forms.filters import ScheduleListFilters
from distcron_app.jobs.workloads import SCHEDULES, Workload
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.models import Run, Schedule, ScheduleQuerySet
from distcron_app.operations import actions
from distcron_app.operations.batches import Batch, parse_ids
from distcron_app.operations.pauses import missed_while_paused
from distcron_app.operations.selections import select_schedules
from distcron_app.queries.chains.lost_parents import follower_keys, followers_warning
from distcron_app.queries.history.reruns import (
    changed_arguments,
    find_rerun,
    is_same_call,
    is_time_taken,
)
from distcron_app.queries.monitoring.backlog import count_held, describe_held
from distcron_app.queries.run_explanations.upcoming import describe_pause_policy
from distcron_app.queries.scheduling.dropped_work import describe_dropped_one_offs
from distcron_app.queries.scheduling.related_rows import deleted_with, describe_rows, protections
from distcron_app.queries.scheduling.schedules import schedules_matching
from distcron_app.queries.selections import count_jobs, count_pause_reasons
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.actions.base import BatchView
from distcron_app.views.actions.flow import Subjects
from distcron_app.views.actions.results import (
    Message,
    change_schedules,
    pause_end_response,
    run_schedules,
    why_unchanged,
)
from distcron_app.views.lookups import schedule_or_404
from distcron_app.views.navigation import navigation_context
from distcron_app.views.page import add_message
from distcron_app.views.routing import query_with


def selected_schedules(query: QueryDict) -> ScheduleQuerySet:
    """Return the schedules that the user selected on the list page.

    ``query`` has an ``id`` for each selected row, or ``all`` together with the list's filters.
    Invalid filters select nothing.
    """
    filters = ScheduleListFilters(query)
    if _filter_errors(filters):
        return Schedule.objects.none()
    if query.get("all"):
        return filters.schedules()
    schedules = schedules_matching(pause_reason=filters.cleaned_data["pause_reason"])
    return schedules.filter(pk__in=parse_ids(",".join(query.getlist("id"))))


def selected_batch(query: QueryDict) -> Batch:
    """Return the selected schedules, ordered by name."""
    schedules = selected_schedules(query).order_by("name", "pk")
    reason = query.get("pause_reason", "").strip()
    return select_schedules(schedules, reason, is_by_filter=bool(query.get("all")))


def _filter_errors(filters: ScheduleListFilters) -> list[tuple[str, str]]:
    # If the user selected schedules by id, allow unknown and blank parameters: ignoring them cannot
    # select more schedules. If the user selected all matches, reject them, because an ignored
    # filter would widen the selection.
    is_by_id = not filters.data.get("all")
    return filters.selection_errors(filters.data if is_by_id else ("all", "id", "page", "partial"))


class BatchActionView(BatchView):
    """An action on the schedule in the URL, or on those selected in the list."""

    section = "schedules"
    template = "distcron_app/actions/schedules.html"
    # The action's key in ``Workload.wording``.
    verb: ClassVar[str] = ""

    @functools.cached_property
    def schedule(self) -> Schedule | None:
        """Return the schedule in the URL, or None for a selection from the list."""
        return schedule_or_404(self.kwargs["schedule_id"]) if "schedule_id" in self.kwargs else None

    @functools.cached_property
    def listed(self) -> list[Schedule]:
        """Return the first few remaining schedules, which determine the form's fields."""
        if self.schedule:
            return [self.schedule]
        return self.target.first(Schedule.objects.order_by("name", "pk"))

    @property
    def workload(self) -> Workload:
        return self.schedule.workload if self.schedule else SCHEDULES

    def base_context(self) -> dict[str, Any]:
        # Read no schedule here, because the pages of errors have this context too.
        workload = self.workload if "schedule" in vars(self) else SCHEDULES
        return super().base_context() | navigation_context(self.request.user, workload.name)

    def get_target(self) -> Batch:
        return Batch(ids=[self.schedule.pk]) if self.schedule else super().get_target()

    def select(self) -> Batch:
        return selected_batch(self.request.GET)

    def filter_errors(self) -> list[tuple[str, str]]:
        return _filter_errors(ScheduleListFilters(self.request.GET))

    def missing_permission(self) -> str | None:
        return self.action.missing_permission(self.request.user, self.schedule or self.target)

    def subjects(self) -> Subjects:
        return self.schedule_subjects(self.listed)

    def form_kwargs(self) -> dict[str, Any]:
        return {"schedules": self.listed}

    def confirmation_context(self) -> dict[str, Any]:
        ids = self.target.ids
        rows = why_unchanged(self.action, self.request.user, self.listed, self.target)
        count = ngettext("%s schedule", "%s schedules", len(ids)) % group_digits(len(ids))
        more = len(ids) - len(rows) if rows else 0
        is_all = self.schedule is None and bool(self.request.GET.get("all"))
        return super().confirmation_context() | {
            "subject": self.schedule.name if self.schedule else count,
            "description": self.workload.wording.get(self.verb, [self.action.description])[0],
            "schedule": self.schedule,
            "pause_policy": self.schedule and describe_pause_policy(self.schedule),
            "rows": rows,
            "more": more,
            "is_all": is_all,
            "filters": ScheduleListFilters(self.request.GET).applied() if is_all else [],
            "jobs": count_jobs(ids) if is_all else [],
            "is_possible": bool(more) or not all(note for _schedule, note in rows),
            "query": self._list_query(),
        }

    def back_url(self) -> str:
        if self.schedule and self.workload.allows("edit"):
            return self.schedule.get_absolute_url()
        query = self._list_query()
        return f"{page_url(self.workload.name)}{query and '?'}{query}"

    def next_values(self, form: ActionForm) -> dict[str, Any]:
        return form.cleaned_data | {"list": self._list_query()}

    def summary(self) -> list[Message]:
        wording = self.workload.wording.get(self.verb)
        if self.schedule and wording and self.target.changed:
            return [(messages.SUCCESS, str(wording[1]) % self.schedule.name)]
        return super().summary()

    def perform_batch(self, options: dict[str, Any]) -> None:
        may_view = self.request.user.has_perm("distcron.view_schedule")
        visible = None if may_view else Schedule.objects.none()
        change_schedules(self.action, self.target, options, visible)

    def _list_query(self) -> str:
        """Return the schedule list's filters as a query string, for the link back to the list.

        On a POST, they come from the form's ``list`` field.
        """
        is_post = self.request.method == "POST"
        filters = ScheduleListFilters(
            QueryDict(self.request.POST.get("list", "")) if is_post else self.request.GET
        )
        return filters.query() if filters.is_valid() else ""


class RunSchedules(BatchActionView):
    action = actions.RUN_NOW
    template = "distcron_app/actions/run_now.html"

    def form_kwargs(self) -> dict[str, Any]:
        run, kwargs = self.earlier_run, super().form_kwargs()
        if run:
            kwargs["scheduled_time"] = None if self.is_new_work else _time_of(run)
            kwargs["arguments"] = None if self.uses_current else run.arguments
        return kwargs

    def confirmation_context(self) -> dict[str, Any]:
        run, context = self.earlier_run, super().confirmation_context()
        if not self.workload.allows("run"):
            return context | {"is_possible": False, "problem": str(self.workload.refusal)}
        if run is None:
            return context
        return context | {
            "earlier_run": run,
            "omitted_time": _time_of(run) if self.is_new_work else None,
            "rerun": find_rerun(run),
            "is_changed": not is_same_call(run, self.listed[0]),
            "changed_names": changed_arguments(run, self.listed[0]),
            "uses_current": self.uses_current,
            "has_same_time": "same_time" in self.request.GET,
        }

    def back_url(self) -> str:
        return self.earlier_run.get_absolute_url() if self.earlier_run else super().back_url()

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if self.schedule is None:
            return super().perform(form, options)
        # A single schedule bypasses the batch, so that success redirects to the new run and an
        # error shows the form again with the user's input.
        run = actions.RUN_NOW.perform(self.schedule, like=self.earlier_run, **options)
        add_message(self.request, _("Run %s is queued.") % run.pk)
        return redirect(run if self.request.user.has_perm("distcron.view_run") else self.schedule)

    def perform_batch(self, options: dict[str, Any]) -> None:
        run_schedules(self.target, options, lambda pk: page_url("run", pk))

    @functools.cached_property
    def earlier_run(self) -> Run | None:
        """Return the run to repeat, whose id is in ``?like=``, or None.

        The run must belong to this schedule, and the user must be allowed to view runs.
        """
        run_id = self.request.GET.get("like", "")
        is_id = run_id.isascii() and run_id.isdigit() and len(run_id) < 19
        if not self.workload.allows("run"):
            return None
        if is_id and self.schedule and self.request.user.has_perm("distcron.view_run"):
            return Run.objects.filter(pk=run_id, schedule=self.schedule.pk).first()
        return None

    @property
    def uses_current(self) -> bool:
        """Return whether the form starts with the schedule's arguments, not the earlier run's."""
        run = self.earlier_run
        # Never prefill the arguments of a run of another job. The form masks the secrets that the
        # current job declares, so it could reveal those of the earlier job.
        return run is None or run.job != self.listed[0].job or "current" in self.request.GET

    @functools.cached_property
    def is_new_work(self) -> bool:
        """Return whether the form omits the scheduled time of the run that is being repeated.

        It does if a run for that time has succeeded or has not ended yet. A new run for the same
        time would get that run's idempotency key. Without the time, it gets a new key, so the job
        treats it as new work. ``?same_time`` keeps the time regardless.
        """
        run = self.earlier_run
        if run is None or "same_time" in self.request.GET:
            return False
        return is_time_taken(run, _time_of(run))


def _time_of(run: Run) -> datetime:
    return (last_occurrence(run) if run.is_missed else None) or run.scheduled_time


class PauseSchedules(BatchActionView):
    action = actions.PAUSE
    template = "distcron_app/actions/pause.html"
    verb = "pause"

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        if "pause_end" in request.GET and self.shows_end and not self.missing_permission():
            return pause_end_response(request, self.listed)
        return super().get(request, **kwargs)

    @property
    def shows_end(self) -> bool:
        """Return whether the page names the first run after the pause."""
        is_one = len(self.target.ids) == 1 and self.workload.has_times
        return is_one and self.request.user.has_perm("distcron.view_schedule")

    def confirmation_context(self) -> dict[str, Any]:
        url = self.shows_end and f"{page_url('pause', self.target.ids[0])}?pause_end"
        return super().confirmation_context() | {"pause_end_url": url}


class ResumeSchedules(BatchActionView):
    action = actions.RESUME
    template = "distcron_app/actions/resume.html"
    verb = "resume"

    def get_form(self, data: QueryDict | None) -> ActionForm:
        form = super().get_form(data)
        if not self.workload.has_times:
            form.fields.pop("missed")
        return form

    def confirmation_context(self) -> dict[str, Any]:
        missed = self.schedule and missed_while_paused(self.schedule)
        counts = [] if self.schedule else count_pause_reasons(self.target.ids)
        reasons = [(reason, count, self._url_with_reason(reason)) for reason, count in counts]
        return super().confirmation_context() | {
            "missed": missed,
            "pause_reasons": reasons,
            "warning": describe_dropped_one_offs(self.target.ids),
            "held": describe_held(count_held(self.target.ids)),
        }

    def _url_with_reason(self, reason: str) -> str:
        return reason and f"?{query_with(self.request.GET, pause_reason=reason)}"


class DeleteSchedule(BatchActionView):
    action = actions.DELETE
    template = "distcron_app/actions/delete.html"
    is_destructive = True
    verb = "delete"

    def confirmation_context(self) -> dict[str, Any]:
        context = super().confirmation_context()
        refusal = next(iter(protections(self.listed).values()), "")
        return context | {
            "refusal": refusal,
            "is_possible": context["is_possible"] and not refusal,
            "related": describe_rows(deleted_with(self.target.ids)),
            "followers_warning": self.request.user.has_perm("distcron.view_schedule")
            and followers_warning(follower_keys(self.target.ids)),
        }

    def done_url(self) -> str:
        return page_url(self.workload.name)
