"""The health check for schedules that do not fit the deployed code."""

from __future__ import annotations

from django.utils.translation import gettext as _

from distcron_app.queries.findings import PROBLEM, WARNING, Finding
from distcron_app.transfer.from_code.deploy_problems import find_problems

_CODES = {"job": "schedules.job", "definition": "schedules.definition", "sync": "schedules.sync"}


def check_deployed_code() -> list[Finding]:
    """Report unknown jobs, and definitions in code that differ from the database."""
    return [
        Finding(
            code=_CODES[problem.cause],
            level=PROBLEM if problem.is_fatal else WARNING,
            subject=problem.subject,
            text=problem.text,
            consequence=_("The schedule is not running.")
            if problem.is_fatal or problem.cause == "job"
            else _("Nodes follow the database, not the code."),
            fix=problem.fix,
        )
        for problem in find_problems()
    ]
