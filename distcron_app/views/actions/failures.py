"""Retry or silence an error, in one schedule or in all schedules of a job."""

import functools
from datetime import timedelta
from typing import Any, ClassVar

from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.forms.actions import ActionForm
from distcron_app.forms.failures import FailureGroupFilters, JobFailureFilters
from distcron_app.models import FailureKey, FailureSilence, JobSilence, Run, RunQuerySet, Schedule
from distcron_app.operations import actions
from distcron_app.queries.history.failures import job_failures, job_silences, matching_failures
from distcron_app.views.actions.base import ActionView
from distcron_app.views.actions.flow import Subjects, states_of
from distcron_app.views.actions.runs import RunBatchView
from distcron_app.views.lookups import schedule_or_404


class _GroupView(ActionView[Any]):
    """An action on one error of a schedule or of a job.

    The URL's path names the schedule. If the path has no schedule, the query string names the job.
    """

    section = "failures"

    @functools.cached_property
    def schedule(self) -> Schedule | None:
        return schedule_or_404(self.kwargs["schedule_id"]) if "schedule_id" in self.kwargs else None

    @functools.cached_property
    def filters(self) -> Any:
        filters = (FailureGroupFilters if self.schedule else JobFailureFilters)(self.request.GET)
        if not filters.is_valid():
            raise Http404(_("No such group of failures."))
        return filters

    @property
    def fingerprint(self) -> str:
        return str(self.filters.cleaned_data["failure"])

    def runs(self) -> RunQuerySet:
        since = self.membership.now - timedelta(days=self.filters.cleaned_data["days"])
        if self.schedule:
            return matching_failures(self.schedule.pk, self.fingerprint, since)
        return job_failures(self.filters.key(), since)

    def form_kwargs(self) -> dict[str, Any]:
        return {"schedules": [self.schedule] if self.schedule else []}

    def confirmation_context(self) -> dict[str, Any]:
        name = self.schedule.name if self.schedule else self.filters.key().label
        is_reason = self.fingerprint in Run.Reason.values
        return {
            "subject": name,
            "name": name,
            "schedule": self.schedule,
            "query": self.request.GET.urlencode(),
            "fingerprint": self.fingerprint,
            "reason_label": Run.Reason(self.fingerprint).label if is_reason else "",
        } | super().confirmation_context()


class RetryJobFailures(_GroupView, RunBatchView):
    """Retry the runs of a job, or of one schedule, that failed with the same error."""

    action = actions.RETRY_RUN
    template = "distcron_app/actions/retry_failures.html"

    def missing_permission(self) -> str | None:
        jobs = self.runs().order_by().values_list("job", named=True).distinct()
        return super().missing_permission() or self.action.missing_permission(
            self.request.user, jobs
        )

    def confirmation_context(self) -> dict[str, Any]:
        days = self.filters.cleaned_data["days"]
        return super().confirmation_context() | {
            "period": self.filters.DAYS[days],
            "schedule_count": self.runs().order_by().values("schedule").distinct().count(),
        }


class SilenceGroup(_GroupView):
    action: ClassVar[actions.Action[..., Any]] = actions.SILENCE
    template = "distcron_app/actions/silence.html"
    success = gettext_lazy("Alerts for this error are silenced.")

    def get_target(self) -> tuple[Schedule, str] | tuple[FailureKey]:
        """Return the positional arguments for the action's ``perform()``."""
        return (self.schedule, self.fingerprint) if self.schedule else (self.filters.key(),)

    @functools.cached_property
    def silence(self) -> FailureSilence | JobSilence | None:
        """Return the current silence, which the action replaces or ends."""
        if self.schedule is None:
            return job_silences().get(self.filters.key())
        current = FailureSilence.objects.filter(until__gt=self.membership.now)
        return current.filter(schedule=self.schedule, fingerprint=self.fingerprint).first()

    def subjects(self) -> Subjects:
        # The user's own silence may come from an earlier submission of this page.
        is_own = self.silence and self.silence.by == self.request.user.get_username()
        return states_of([self.silence] if self.silence and not is_own else [])

    def confirmation_context(self) -> dict[str, Any]:
        return super().confirmation_context() | {"silence": self.silence}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        self.action.perform(*self.target, **options)
        return self.finish(str(self.success))


class SilenceJobFailures(SilenceGroup):
    action = actions.SILENCE_JOB


class EndSilence(SilenceGroup):
    action: ClassVar[actions.Action[..., Any]] = actions.END_SILENCE
    template = "distcron_app/actions/end_silence.html"
    success = gettext_lazy("Alerts for this error are enabled again.")

    def subjects(self) -> Subjects:
        return states_of(filter(None, [self.silence]))


class EndJobSilence(EndSilence):
    action = actions.END_JOB_SILENCE
