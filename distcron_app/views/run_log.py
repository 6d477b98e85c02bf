"""Run output: filtering, paging and live updates."""

from typing import Any
from urllib.parse import urlencode

from django.http import HttpRequest, HttpResponseBase, QueryDict
from django.template.loader import render_to_string
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf.routes import page_url
from distcron_app.forms.filters import LogFilters
from distcron_app.models import Run, RunOutput
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.lookups import run_not_found
from distcron_app.views.page import FAST_POLL_SECONDS, SLOW_POLL_SECONDS, Page
from distcron_app.workers.output import output_lines

# The filter form is collapsed for a finished run whose output has at most this many lines.
_SHORT_LINES = 20


class RunLog(Page):
    """An HTML fragment with a run's output from a given line on."""

    permission = "view_output"

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponseBase:
        if not request.user.has_perm("distcron.view_run"):
            return self.permission_denied("distcron.view_run")
        # Read the state before the output. In the opposite order, the run could finish between the
        # two queries, and polling would stop although its last lines were missing.
        run = Run.objects.only("state", "attempt").filter(pk=kwargs["run_id"]).first()
        if run is None:
            raise run_not_found(kwargs["run_id"])
        self.poll_seconds = run_poll_seconds(run)
        output = RunOutput.objects.filter(pk=run.pk).values_list("output", flat=True).first()
        context = log_context(run, output or "", request.GET)
        html = render_to_string("distcron_app/_log_lines.html", context)
        return self.render_fragment(html)


def run_poll_seconds(run: Run) -> float:
    """Return the poll interval for a run, or 0 if it can no longer change."""
    if run.state == Run.State.LOST:
        # Keep polling a lost run, because its node may still be alive and report late.
        return SLOW_POLL_SECONDS
    return 0 if run.is_final else FAST_POLL_SECONDS


def log_context(run: Run, output: str, query: QueryDict) -> dict[str, Any]:
    """Return the output lines selected by ``query`` and the URL to poll for more."""
    form = LogFilters(query)
    form.is_valid()  # invalid filters are ignored
    params = form.cleaned_data
    # Ignore ``since`` (a line number) if the run has moved on to another attempt. Each attempt has
    # its own output, so line numbers restart.
    is_same_attempt = params.get("attempt") == run.attempt
    since = (params.get("since") or 0) if is_same_attempt else 0
    level, find = params.get("level", ""), params.get("find", "")
    excerpt = output_lines.read(
        output, since=since, before=params.get("before"), level=level, find=find
    )
    filters = {name: value for name, value in (("level", level), ("find", find)) if value}
    next_query = urlencode({"attempt": run.attempt, "since": excerpt.last or since, **filters})
    return {
        "log": excerpt,
        "log_form": form,
        "log_since": since,
        "log_next": f"{page_url('run_log', run.pk)}?{next_query}",
        "log_summary": _summary(run, excerpt, is_narrowed=bool(filters)),
        "log_earlier": urlencode({**filters, "before": excerpt.earlier or ""}),
        "log_is_past": params.get("before") is not None,
        "log_is_short": run.is_final and excerpt.total <= _SHORT_LINES and not filters,
        "log_is_narrowed": bool(filters),
    }


def _summary(run: Run, excerpt: output_lines.OutputPage, *, is_narrowed: bool) -> str:
    if not excerpt.total:
        return ""
    text = ngettext("%s line", "%s lines", excerpt.total) % group_digits(excerpt.total)
    if is_narrowed:
        text = _("out of %s") % text
    return text if run.attempt < 2 else f"{text}, {_('attempt %d') % run.attempt}"
