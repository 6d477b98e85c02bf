"""The run list, the run page and the output download."""

import dataclasses
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.forms.filters import RunListFilters
from distcron_app.jobs.concurrency_keys import masked_key
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.jobs.task_calls import conceals_calls
from distcron_app.jobs.workloads import TASKS, has_left_code
from distcron_app.lifecycle import audit
from distcron_app.models import Attempt, Run, RunOutput, Schedule
from distcron_app.operations import actions
from distcron_app.operations.permissions import VIEW_OUTPUT
from distcron_app.queries.history import failures
from distcron_app.queries.history.attempts import masked_checkpoint
from distcron_app.queries.history.reruns import find_rerun, is_same_call
from distcron_app.queries.history.run_search import RunListPage
from distcron_app.queries.history.runs import (
    lock_release_entry,
    read_chain_start,
    read_run,
    triggered_runs,
)
from distcron_app.queries.locks.report import lock_for_run
from distcron_app.queries.locks.types import LockReport
from distcron_app.queries.run_explanations.loading import read_explanation
from distcron_app.queries.run_explanations.output import (
    app_frames,
    logged_error_advice,
    without_last_error,
)
from distcron_app.queries.run_explanations.states import without_repeated_error
from distcron_app.queries.run_explanations.stopping import may_force_stop
from distcron_app.queries.run_explanations.tasks import task_call
from distcron_app.queries.scheduling.schedule_search import search_condition, search_schedules
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.charting.run_line import run_line
from distcron_app.views.exports import MAX_EXPORT_ROWS
from distcron_app.views.filtered import FilteredPage
from distcron_app.views.lookups import requested_output, run_not_found, visible_locks, zone_name
from distcron_app.views.page import Page
from distcron_app.views.run_log import log_context, run_poll_seconds

_STEP_SECONDS = 10
_MAX_SCHEDULES = 5


class RunsPage(FilteredPage):
    """The searchable run list.

    Auto-refresh keeps the visible rows in place, and shows a link with the number of newer runs.
    """

    permission = "view_run"
    section = "runs"
    template = "distcron_app/runs.html"
    schedule_parameter = "schedule_id"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        form = RunListFilters(self.request.GET)
        autocomplete = self.filter_context(form)
        if not form.is_valid():
            return {"form": form, "page": None, "status": 400} | autocomplete
        before, after, top = (form.cleaned_data[name] for name in ("before", "after", "top"))
        is_first = before is None and after is None
        is_oldest_first = form.cleaned_data["sort"] == "oldest"
        page = form.page()
        if is_oldest_first:
            page = dataclasses.replace(page, rows=page.rows[::-1])
        is_followed = is_first and not is_oldest_first
        if top is None and is_followed:
            top = page.rows[0].pk if page.rows else 0
        counts_new = top is not None and "top" in self.request.GET
        return {
            "form": form,
            "page": page,
            "is_oldest_first": is_oldest_first,
            "new_count": form.search().count_newer(top) if counts_new else 0,
            "poll_params": {"top": top} if is_followed else {},
            "query": self._filter_query(),
            "other_order": self._filter_query(sort="" if is_oldest_first else "oldest"),
            "hides_tasks": not form.cleaned_data.get("tasks")
            and form.search().task_states is not None,
            "with_tasks": self._filter_query(tasks="all"),
            "bulk": _bulk_actions(form),
            "most": MAX_EXPORT_ROWS,
            "searched": group_digits(page.scan_limit or 0),
            "skips_arguments": TASKS.is_used and conceals_calls(),
            **(self._behind_tasks(form, page) if is_followed else {}),
            **self._matching_schedules(form.cleaned_data["q"]),
        } | autocomplete

    def _behind_tasks(self, form: RunListFilters, page: RunListPage) -> dict[str, Any]:
        """Return the older matches that a flood of routine tasks has kept from the first page."""
        search = page.is_cut and not form.cleaned_data.get("tasks") and form.search().behind_tasks()
        if not search:
            return {}
        return {
            "behind": search.page(before=page.older),
            "without_routine": self._filter_query(tasks="failed"),
        }

    def _matching_schedules(self, text: str) -> dict[str, Any]:
        """Return the schedules and tasks that match the search text.

        The page lists them because a schedule without runs would not appear in the results.
        """
        if not text or self.is_poll or not self.request.user.has_perm("distcron.view_schedule"):
            return {}
        matches = list(search_schedules(text).only("name")[: _MAX_SCHEDULES + 1])
        tasks = Schedule.objects.in_use(TASKS).filter(search_condition(text)).only("name")
        return {
            "matching_tasks": tasks.order_by("name")[:_MAX_SCHEDULES],
            "matching_schedules": matches[:_MAX_SCHEDULES],
            "has_more_schedules": len(matches) > _MAX_SCHEDULES,
        }

    def _filter_query(self, **changed: str) -> str:
        return self._query_with(before="", after="", top="", fragment="", **changed)


def _bulk_actions(form: RunListFilters) -> dict[str, bool]:
    """Return whether to offer "retry" and "cancel" for all runs that match the filters.

    An action is offered if the list is filtered, and may contain runs in a state that it accepts.
    """
    states = set(form.cleaned_data["state"] or Run.State.values) if form.is_narrowed else set()
    return {
        "retry": not states.isdisjoint(actions.RETRY_RUN.states),
        "cancel": not states.isdisjoint(actions.CANCEL_RUN.states),
    }


def _rerun_context(run: Run) -> dict[str, Any]:
    """Return the run page's context about a rerun: another run for the same scheduled time.

    ``is_undone`` means that the run was missed, or is a skipped chained run without a rerun, so the
    page offers "Run now". ``is_uncorrected`` means that the run failed and its rerun used other
    arguments, but the schedule still has those that failed. ``is_overridden`` means that this is a
    manual run whose arguments differ from those of the scheduled runs.
    """
    rerun, schedule = find_rerun(run), run.schedule
    if schedule is None:
        return {"rerun": rerun}
    is_current = is_same_call(run, schedule)
    is_corrected_once = rerun is not None and not is_same_call(run, rerun)
    return {
        "rerun": rerun,
        "is_undone": run.is_missed or (run.is_skipped_child and rerun is None),
        "is_uncorrected": run.state == Run.State.FAILED and is_current and is_corrected_once,
        "is_overridden": run.trigger == Run.Trigger.MANUAL
        and schedule.has_timetable
        and not is_current,
    }


class RunPage(Page):
    """The run page, with state, error, arguments, output, attempts and claim details."""

    permission = "view_run"
    section = "runs"
    template = "distcron_app/run.html"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        has_log = not self.is_poll and self.request.user.has_perm(VIEW_OUTPUT)
        run, attempts, text = read_run(kwargs["run_id"], has_output=has_log)
        if run is None:
            raise run_not_found(kwargs["run_id"])
        self.poll_seconds = run_poll_seconds(run)
        output = text.output if has_log and text else ""
        log = log_context(run, output, self.request.GET) if has_log else {}
        return log | self.details(run, attempts, text)

    def details(
        self, run: Run, attempts: Sequence[Attempt], text: RunOutput | None
    ) -> dict[str, Any]:
        """Return the context of the region, which the admin shows too."""
        now = self.membership.now
        may_audit = self.request.user.has_perm(audit.VIEW_PERMISSION)
        explanation = read_explanation(
            run, now, with_audit=may_audit, members=self.membership, attempts=attempts
        )
        why, error = without_repeated_error(run, explanation.why)
        return {
            "run": run,
            "attempts_chart": run_line(run, attempts, now),
            "remaining": _remaining_ms(run, now),
            "held": self._lock_report(run),
            "recurrence": failures.failure_recurrence(run),
            "attempts": attempts,
            "all_attempts": [*attempts, run],
            "text": text,
            "frames": text and without_last_error(app_frames(text.traceback)),
            "has_raised": text and text.traceback not in ("", text.first_logged_error),
            "logged_error_advice": logged_error_advice(run),
            "task": task_call(run),
            "checkpoint": masked_checkpoint(run),
            "concurrency_key": masked_key(run.concurrency_key, run.job, run.arguments),
            "explanation": explanation,
            "why": why,
            "error": error,
            **_rerun_context(run),
            "delayed_start": self.membership.delayed_start(run),
            "release": lock_release_entry(run, attempts) if may_audit else None,
            "chain_start": read_chain_start(run),
            "children": triggered_runs(run),
            "run_zone": zone_name(run.schedule),
            "may_force_stop": may_force_stop(run, now),
            "can_retry": self._can_retry(run),
            "can_run": self._can_run(run),
        }

    def _lock_report(self, run: Run) -> LockReport | None:
        """Return an active run's lock status, if the user may view locks."""
        if run.state not in Run.ACTIVE_STATES or run.schedule is None:
            return None
        if run.schedule.active_limit != 1:
            return None  # runs that may overlap do not hold their schedule's lock
        if run.is_dispatched or (run.node_id is None and SentTask.from_result(run.result)):
            return None  # The run was sent to Celery, and holds no lock until a worker starts it.
        return visible_locks(self.request, lambda: lock_for_run(run, self.membership.now))

    def _can_retry(self, run: Run) -> bool:
        is_possible = actions.RETRY_RUN.applies_to(run) and not has_left_code(run.job)
        return is_possible and self._can_run(run)

    def _can_run(self, run: Run) -> bool:
        return run.schedule is not None and actions.RETRY_RUN.allows(self.request.user, run)


class RunOutputFile(Page):
    """The captured output of a run as a text file."""

    permission = "view_output"

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        if not request.user.has_perm("distcron.view_run"):
            return self.permission_denied("distcron.view_run")
        run, output = requested_output(request, kwargs["run_id"])
        if not output:
            raise Http404(_("Run %s has no output.") % kwargs["run_id"])
        return HttpResponse(
            output,
            content_type="text/plain; charset=utf-8",
            headers={"Content-Disposition": f'attachment; filename="run-{run.pk}.txt"'},
        )


def _remaining_ms(run: Run, now: datetime) -> int | None:
    """Extrapolate the remaining time from the reported progress, in steps of ten seconds."""
    percent = run.progress_percent
    if run.state != Run.State.RUNNING or run.started_at is None or not percent:
        return None
    left: float = (now - run.started_at).total_seconds() * (100 - percent) / percent
    return max(1, round(left / _STEP_SECONDS)) * _STEP_SECONDS * 1000
