"""The dashboard's details of a run, an attempt and a node, for their pages in the admin."""

from typing import Any

from django.http import HttpRequest
from django.template.loader import render_to_string
from django.utils.translation import gettext as _

import distcron_app
from distcron_app.models import Attempt, Node, Run
from distcron_app.operations.permissions import VIEW_OUTPUT
from distcron_app.queries.history.runs import read_run
from distcron_app.text.language import in_page_language
from distcron_app.views.charting.run_line import run_line
from distcron_app.views.lookups import run_not_found
from distcron_app.views.nodes import node_row
from distcron_app.views.runs import RunPage

_VIEWING_VERBS = ("view", "change")


@in_page_language()
def render(request: HttpRequest, row: Run | Attempt | Node, *, has_links: bool) -> str:
    """Render the details. ``has_links`` is whether the user can open them in the dashboard."""
    page = RunPage()
    page.setup(request)
    context: dict[str, Any] = page.base_context() | {"is_in_admin": True}
    if isinstance(row, Run):
        context |= _of_run(page, row.pk)
    elif isinstance(row, Attempt):
        context |= _of_attempt(row)
    else:
        nodes = [node_row(row, page.membership, getattr(row, "task_count", 0))]
        context |= {"details_template": "distcron_app/_node_table.html", "nodes": nodes}
        context["version"] = distcron_app.__version__
    if not has_links:
        # Each link and button depends on a permission, and only this one leads to neither.
        can = dict.fromkeys(context["can"], False) | {"view_output": context["can"]["view_output"]}
        context |= {"can": can, "can_retry": False, "can_run": False}
    return render_to_string("admin/distcron/_details.html", context, request)


def _of_run(page: RunPage, run_id: int) -> dict[str, Any]:
    has_output = page.request.user.has_perm(VIEW_OUTPUT)
    run, attempts, text = read_run(run_id, has_output=has_output)
    if run is None:
        raise run_not_found(run_id)
    texts = [(_("output"), text.output)] if has_output and text else []
    context = page.details(run, attempts, text) | {"details_template": page.region, "texts": texts}
    # In the admin, attempts are objects of their own, which either permission lets a user view.
    if not any(page.request.user.has_perm(f"distcron.{verb}_attempt") for verb in _VIEWING_VERBS):
        context |= {"attempts": (), "attempts_chart": run_line(run, (), page.membership.now)}
    return context


def _of_attempt(attempt: Attempt) -> dict[str, Any]:
    return {
        "details_template": "distcron_app/_attempts.html",
        "attempts": [attempt],
        "all_attempts": [attempt],
        "texts": [(_("output"), attempt.output)],
    }
