"""The health checks for schedules and tasks that belong to other environments."""

from django.db.models import Count
from django.utils.translation import gettext as _

from distcron_app.conf import current_environment
from distcron_app.conf.environments import unnamed_fix, unnamed_problem
from distcron_app.jobs.workloads import TASKS
from distcron_app.models import Run, Schedule
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.findings import Finding


def check_environment() -> list[Finding]:
    """Report how many schedules are limited to other environments.

    That is a problem only if ENVIRONMENT is not set.
    """
    count = Schedule.objects.elsewhere().count()
    if not count:
        return []
    text = _("schedules limited to other environments: %(count)d") % {"count": count}
    if name := current_environment().name:
        return [Finding.ok("schedules.environment", text, subject=name)]
    return [
        Finding.problem(
            "schedules.environment",
            text,
            consequence=_("These schedules are not running."),
            fix=f"{unnamed_problem()} {unnamed_fix()}",
        )
    ]


def check_stranded_tasks(members: Membership) -> list[Finding]:
    """Warn of queued tasks of another environment that has no node, for example after a rename."""
    served = {current_environment().name, *(node.environment or "" for node in members.schedulers)}
    queued = Run.objects.in_lines().in_use(TASKS).filter(requested_in__isnull=False)
    counts = queued.order_by("requested_in").values_list("requested_in").annotate(Count("pk"))
    return [
        Finding.warning(
            "schedules.stranded",
            _("queued tasks of an environment that has no node: %(count)d") % {"count": count},
            subject=name,
            consequence=_("They do not run in this environment."),
            fix=_(
                "If you renamed the environment, run a node with the old ENVIRONMENT until they "
                "have finished. If this database is a copy, no action is needed."
            ),
        )
        for name, count in counts
        if name not in served
    ]
