"""The page that explains why a schedule did or did not run at a given time."""

from typing import Any

from django.http import HttpRequest, HttpResponse
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from distcron_app.lifecycle import audit
from distcron_app.models import Run, Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.parsing.instants import MAX_DATETIME_LENGTH, read_datetime
from distcron_app.queries.history.run_search import with_schedule_and_node
from distcron_app.queries.history.runs import recent_runs
from distcron_app.queries.scheduling.schedule_search import search_schedules
from distcron_app.queries.time_explanations.explain import explain_time
from distcron_app.queries.time_explanations.inquiry import TimeExplanation
from distcron_app.views.lookups import schedule_or_404
from distcron_app.views.page import Page

_PICKER_FORMAT = "%Y-%m-%dT%H:%M:%S"
_MAX_KEY_LENGTH = 100
_MAX_CANDIDATES, _MAX_RECENT_SKIPS = 100, 8


class ExplainPage(Page):
    """Explain why the schedule in ``?schedule=`` did or did not run at the time in ``?at=``.

    If either is missing, suggest schedules or recently skipped runs.
    """

    permission = "view_schedule"
    section = "schedules"
    template = "distcron_app/explain.html"

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        name = request.GET.get("schedule", "")[:_MAX_KEY_LENGTH].strip()
        at = request.GET.get("at", "")[:MAX_DATETIME_LENGTH].strip()
        context: dict[str, Any] = {"schedule_query": name, "at": at}
        named = Schedule.objects.select_related("calendar").filter(key=name)
        schedule = schedule_or_404(kwargs["schedule_id"]) if kwargs else named.first()
        if schedule is None:
            return self.render_page(self.template, context | self._candidates(name))
        context |= {"schedule": schedule, "schedule_query": schedule.key}
        try:
            status = 200
            context |= self._explain(schedule, at) if at else self._recent_skips(schedule)
        except ValueError as error:
            context["problem"], status = str(error), 400
        return self.render_page(self.template, context, status=status)

    def _explain(self, schedule: Schedule, at: str) -> dict[str, Any]:
        may_audit = self.request.user.has_perm(audit.VIEW_PERMISSION)
        answer = explain_time(
            schedule, read_datetime(at), now=self.membership.now, with_audit=may_audit
        )
        facts: dict[str, Any] = {fact.code: fact.value for fact in answer.facts}
        blocked_by = facts.get("blocked_by")
        return {
            "answer": answer,
            "at": answer.at.astimezone(zone_or_default(schedule.timezone)).strftime(_PICKER_FORMAT),
            "details": facts,
            "blocker": Run.objects.filter(pk=blocked_by).first() if blocked_by else None,
            "setting": _setting(schedule, answer),
        }

    def _recent_skips(self, schedule: Schedule) -> dict[str, Any]:
        """Return the template context with recently skipped runs, to suggest times to explain."""
        if not self.request.user.has_perm("distcron.view_run"):
            return {}
        skipped = recent_runs(schedule.pk, [Run.State.SKIPPED])
        planned = with_schedule_and_node(skipped.filter(scheduled_at__isnull=False))
        return {"recent_skips": planned[:_MAX_RECENT_SKIPS]}

    def _candidates(self, name: str) -> dict[str, Any]:
        """Return the template context with the schedules found by a search for ``name``."""
        problem = _("No schedule has “%s” in its name, key, job, tags or owner.") % name
        candidates = list(search_schedules(name)[:_MAX_CANDIDATES])
        return {"candidates": candidates, "problem": "" if candidates or not name else problem}


def _setting(schedule: Schedule, answer: TimeExplanation) -> dict[str, Any] | None:
    """Return the name, label and current value of the field that caused ``answer``, if any."""
    if not answer.field:
        return None
    field = Schedule._meta.get_field(answer.field)
    label = getattr(schedule, f"get_{answer.field}_display", lambda: None)()
    value = label or getattr(schedule, answer.field)
    return {
        "name": answer.field,
        "label": capfirst(str(field.verbose_name)),  # type: ignore[union-attr]
        "value": schedule.in_words() if answer.field == "cron" else value,
    }
