"""Cancel or retry a run, or all runs that match a filter."""

import contextlib
import functools
from typing import Any, ClassVar

from django.http import HttpResponse, QueryDict
from django.shortcuts import redirect
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf.routes import page_url
from distcron_app.errors import RunMovedOn
from distcron_app.forms.actions import ActionForm, ForcibleCancelForm, RetryForm
from distcron_app.forms.filters import RunListFilters
from distcron_app.jobs.workloads import has_left_code, workload_of
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.models.job_targets import without_prefix
from distcron_app.operations import actions, selections
from distcron_app.operations.batches import Batch
from distcron_app.queries.history.reruns import (
    changed_arguments,
    count_made_up,
    find_rerun,
    is_same_call,
)
from distcron_app.queries.history.shutdowns import was_killed
from distcron_app.queries.run_explanations.states import cancellation_reason, describe_cancellation
from distcron_app.queries.run_explanations.stopping import (
    forced_stop_refusal,
    kill_grace_seconds,
    may_force_with_cancel,
)
from distcron_app.queries.selections import count_runs
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.actions.base import ActionView, BatchView
from distcron_app.views.actions.flow import Subjects, states_of
from distcron_app.views.lookups import run_or_404
from distcron_app.views.page import add_message


class _RunActionView(ActionView[Run]):
    section = "runs"

    def get_target(self) -> Run:
        return run_or_404(self.kwargs["run_id"])

    def confirmation_context(self) -> dict[str, Any]:
        run = self.target
        return {
            "run": run,
            "subject": f"{run.schedule_name} #{run.pk}",
            "cancellation": describe_cancellation(run),
            "is_possible": self.action.applies_to(run),
        }

    def back_url(self) -> str:
        return self.target.get_absolute_url()


class CancelRun(_RunActionView):
    action = actions.CANCEL_RUN
    template = "distcron_app/actions/cancel_run.html"
    is_destructive = True

    def get_form(self, data: QueryDict | None) -> ActionForm:
        if may_force_with_cancel(self.target):
            return ForcibleCancelForm(data, user=self.request.user)
        return super().get_form(data)

    def confirmation_context(self) -> dict[str, Any]:
        return super().confirmation_context() | {"grace_seconds": kill_grace_seconds(self.target)}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        is_forced = options.pop("force", False)
        result = actions.CANCEL_RUN.perform(self.target, **options)
        if is_forced:
            # The job may have stopped between the cancellation and this call. The call then raises
            # RunMovedOn, which is harmless because nothing is left to stop.
            with contextlib.suppress(RunMovedOn):
                result = actions.FORCE_STOP.perform(self.target, skips_grace=True, **options)
        return self.finish(result.in_words())


class ForceStop(_RunActionView):
    action = actions.FORCE_STOP
    template = "distcron_app/actions/force_stop.html"
    is_destructive = True

    def form_kwargs(self) -> dict[str, Any]:
        return {"initial": {"reason": cancellation_reason(self.target)}}

    def confirmation_context(self) -> dict[str, Any]:
        refusal = forced_stop_refusal(self.target, self.membership.now)
        return super().confirmation_context() | {"refusal": refusal, "is_possible": not refusal}


class RetryRun(_RunActionView):
    """Retry a run, or queue a new one for its scheduled time with the schedule's arguments."""

    action = actions.RETRY_RUN
    template = "distcron_app/actions/retry_run.html"

    @functools.cached_property
    def changed(self) -> Schedule | None:
        """Return the run's schedule if its job or arguments now differ from the run's.

        Return None for a task, if the run cannot be retried, or if the user may not run the
        schedule.
        """
        run, schedule = self.target, self.target.schedule
        if schedule is None or not (run.workload.allows("run") and self.action.applies_to(run)):
            return None
        if is_same_call(run, schedule):
            return None
        return schedule if actions.RUN_NOW.allows(self.request.user, schedule) else None

    def subjects(self) -> Subjects:
        return super().subjects() | states_of(filter(None, [self.changed]))

    def is_outdated(self) -> bool:
        # The user has rejected the run's own arguments, and no others are offered any more.
        is_withdrawn = self.request.POST.get("use_current") and not self.changed
        return bool(is_withdrawn and self.action.applies_to(self.target)) or super().is_outdated()

    def get_form(self, data: QueryDict | None) -> ActionForm:
        return RetryForm(data, user=self.request.user)

    def confirmation_context(self) -> dict[str, Any]:
        context, is_removed = super().confirmation_context(), has_left_code(self.target.job)
        return context | {
            "is_possible": context["is_possible"] and not is_removed,
            "is_removed": is_removed,
            "is_deferred": self.target.is_deferred_beyond(self.membership.now),
            "was_killed": was_killed(self.target),
            "rerun": find_rerun(self.target),
            "changed": self.changed,
            "changed_names": self.changed and changed_arguments(self.target, self.changed),
        }

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if options.pop("use_current") and self.changed:
            return self._run_current(self.changed, options)
        run = actions.RETRY_RUN.perform(self.target, **options)
        return self.finish(_("Run %s is queued for a retry.") % run.pk)

    def _run_current(self, schedule: Schedule, options: dict[str, Any]) -> HttpResponse:
        """Queue a new run for the same scheduled time, with the schedule's current arguments.

        The earlier run is not retried, so that it keeps the arguments that it ran with.
        """
        run = actions.RUN_NOW.perform(
            schedule,
            nominal_at=self.target.scheduled_time,
            like=self.target,
            # If the schedule has no concurrency limit, queue the run even while other runs are
            # active, as a retry would be.
            behind=schedule.active_limit is None,
            **options,
        )
        add_message(self.request, _("Run %s is queued.") % run.pk)
        return redirect(run if self.request.user.has_perm("distcron.view_run") else schedule)


class RunBatchView(BatchView):
    """Retry or cancel many runs. A subclass sets ``action`` and implements ``runs()``."""

    section = "runs"
    action: ClassVar[actions.BulkAction[..., Any]]

    def runs(self) -> RunQuerySet:
        """Return the runs that the URL describes, in any state."""
        raise NotImplementedError

    def select(self) -> Batch:
        return selections.select_runs(self.action, self.runs(), self.request.GET.get("due", ""))

    def confirmation_context(self) -> dict[str, Any]:
        total, counts = len(self.target.ids), count_runs(self.target.ids)
        return super().confirmation_context() | {
            "subject": ngettext("%s run", "%s runs", total) % group_digits(total),
            "is_possible": bool(total),
            "has_more": total == selections.MAX_RUNS,
            "counts": [
                (without_prefix(job), Run.State(state), count) for job, state, count in counts
            ],
            "lost": sum(count for _job, state, count in counts if state == Run.State.LOST),
            "effects": dict.fromkeys(workload_of(job).retry_effects for job, _state, _n in counts),
            "made_up": count_made_up(self.target.ids) if self.action is actions.RETRY_RUN else 0,
        }

    def perform_batch(self, options: dict[str, Any]) -> None:
        selections.change(self.action, self.target, options)


class _MatchingRunsView(RunBatchView):
    """An action on the runs that match the filters of the run list."""

    @functools.cached_property
    def filters(self) -> RunListFilters:
        return RunListFilters(self.request.GET)

    def filter_errors(self) -> list[tuple[str, str]]:
        return self.filters.selection_errors(is_filter_required=True)

    def runs(self) -> RunQuerySet:
        return Run.objects.none() if self.filter_errors() else self.filters.runs()

    def confirmation_context(self) -> dict[str, Any]:
        return super().confirmation_context() | {"filters": self.filters.applied()}

    def back_url(self) -> str:
        query = self.request.GET.urlencode()
        return f"{page_url('runs')}{query and '?'}{query}"


class RetryMatchingRuns(_MatchingRunsView):
    action = actions.RETRY_RUN
    template = "distcron_app/actions/retry_runs.html"


class CancelMatchingRuns(_MatchingRunsView):
    action = actions.CANCEL_RUN
    template = "distcron_app/actions/cancel_runs.html"
    is_destructive = True

    def runs(self) -> RunQuerySet:
        return Run.objects.none() if self.filter_errors() else self.filters.runs_to_cancel()

    def heading(self) -> str:
        return _("Cancel runs")
