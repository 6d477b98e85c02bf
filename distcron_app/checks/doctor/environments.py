"""The health check for schedules that are limited to other environments."""

from __future__ import annotations

from django.utils.translation import gettext as _

from distcron_app.conf import current_environment
from distcron_app.conf.environments import unnamed_fix, unnamed_problem
from distcron_app.models import Schedule
from distcron_app.queries.findings import OK, PROBLEM, Finding


def check_environment() -> list[Finding]:
    """Report how many schedules are limited to other environments.

    That is a problem only if ENVIRONMENT is not set.
    """
    count = Schedule.objects.elsewhere().count()
    if not count:
        return []
    text = _("schedules limited to other environments: %(count)d") % {"count": count}
    if name := current_environment().name:
        return [Finding(code="schedules.environment", level=OK, subject=name, text=text)]
    return [
        Finding(
            code="schedules.environment",
            level=PROBLEM,
            text=text,
            consequence=_("These schedules are not running."),
            fix=f"{unnamed_problem()} {unnamed_fix()}",
        )
    ]
