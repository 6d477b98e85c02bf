"""Explain why an ``after()`` does not start its schedule."""

from __future__ import annotations

import difflib

from django.utils.translation import gettext as _

from distcron_app.jobs.defined import defined_keys
from distcron_app.jobs.definitions import default_key
from distcron_app.operations.link_plans import LinkPlan


def after_problems(plan: LinkPlan) -> dict[str, str]:
    """Return a message for each schedule whose ``after()`` has no effect, by its key."""
    problems, keys = {}, defined_keys()
    for link in plan.from_code:
        refusal, parent = plan.left_out.get(link), plan.schedules.get(link.parent)
        if refusal and refusal.reason == "cycle":
            problems[link.follower] = _(
                "after: the link would create a cycle, because the parent already runs after this "
                "schedule. Remove that link in the admin."
            )
            continue
        if refusal and refusal.reason == "task":
            problems[link.follower] = f"after: {refusal}"
            continue
        if refusal:
            message = _(
                "after: no schedule has the key %r, so this one runs only manually. Create that "
                "schedule, or correct the key."
            )
        elif parent and parent.waits_for_code and link.parent not in keys:
            message = _(
                "after: the schedule %r was removed from the code, so this one runs only manually. "
                "Restore that schedule, or correct the key."
            )
        else:
            continue
        nearest = difflib.get_close_matches(default_key(link.parent), keys - {link.follower}, n=1)
        hints = (_("Did you mean %r?") % key for key in nearest)
        problems[link.follower] = " ".join([message % link.parent, *hints])
    return problems
