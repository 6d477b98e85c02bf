"""``Environment.runs()`` as SQL, for schedules and for the rows that belong to them.

A run belongs to the environment in which it was requested or its parent ran. Any other run belongs
to the environment of the node that claimed it. A run's chained runs, alerts and pings belong to the
same environment. A row without an environment, such as one that an early release stored, belongs
to every environment in which its schedule runs.

The conditions default to this process's environment. A ``compiled`` query must pass the environment
explicitly.
"""

from typing import Any

from django.db.models import Exists, OuterRef, Q, Value
from django.db.models.functions import Concat
from django.db.models.lookups import IContains

from distcron_app.conf import current_environment
from distcron_app.conf.environments import EVERYWHERE, Environment

# The condition of the partial index distcron_schedule_limited. The index is empty unless a schedule
# sets ``environments``.
HAS_OWN_ENVIRONMENTS = Q(environments__gt="")


def runs_here(environment: Environment | None = None) -> Q:
    """Return the condition for the schedules that start automatically in this environment."""
    environment = environment or current_environment()
    if environment.copied:
        return Q(pk__gt=environment.copied.schedule) & runs_here(environment._replace(copied=None))
    if environment.runs(""):
        return Q(environments="") | _is_listed(environment)
    return HAS_OWN_ENVIRONMENTS & _is_listed(environment)


def runs_elsewhere(environment: Environment | None = None) -> Q:
    """Return the opposite of ``runs_here()``, written so that it can use a partial index."""
    environment = environment or current_environment()
    if environment.runs("") and not environment.copied:
        return HAS_OWN_ENVIRONMENTS & ~_is_listed(environment)
    return ~runs_here(environment)


def schedule_runs_here(model: Any, environment: Environment | None = None) -> Q:
    """Return the condition for the rows of ``model`` whose schedule runs in this environment.

    A deleted schedule counts as one that lists no environments. There is no join, so the condition
    is safe in a conditional UPDATE and locks no schedule.
    """
    environment = environment or current_environment()
    schedule = model.schedule.field.related_model.objects.filter(pk=OuterRef("schedule")).order_by()
    if environment.runs(""):
        return Q(~Exists(schedule.filter(runs_elsewhere(environment))))
    return Q(Exists(schedule.filter(runs_here(environment))))


def starts_here(model: Any, environment: Environment | None = None) -> Q:
    """Return the condition for the runs or backfills that this environment must execute."""
    environment = environment or current_environment()
    if copied := environment.copied:
        is_new = Q(pk__gt=getattr(copied, model._meta.model_name))
        if model._meta.model_name == "run":
            # Recovering a copied run can trigger its followers.
            is_new &= Q(parent=None) | Q(parent__gt=copied.run)
        return is_new & starts_here(model, environment._replace(copied=None))
    follows_schedule = Q(requested_in=None) & schedule_runs_here(model, environment)
    return Q(requested_in=environment.name) | follows_schedule


def is_not_foreign_task(environment: Environment | None = None) -> Q:
    """Return the condition that leaves out the tasks of the default environments, outside those.

    A task's schedule runs everywhere. A call that was enqueued before the project had environments
    is tied to none, so a copy of the database would otherwise execute it again.
    """
    environment = environment or current_environment()
    return Q() if environment.runs("") else ~Q(trigger="task", requested_in=None)


def is_own_run(environment: Environment | None = None) -> Q:
    """Return the condition for the runs whose ``belongs_to`` is this environment or none."""
    name = (environment or current_environment()).name
    return Q(requested_in=name) | Q(requested_in=None) & (Q(environment=None) | Q(environment=name))


def is_own_alert(environment: Environment | None = None) -> Q:
    """Return the condition for the notifications or incidents of this environment or of none."""
    return Q(environment__in=["", (environment or current_environment()).stamp])


def unless_label(is_own: Q, model: Any, environment: Environment | None = None) -> Q:
    """Return the filter ``is_own``, relaxed to match every row if ENVIRONMENT is only a label.

    ``is_own`` selects this environment's rows of ``model``. ENVIRONMENT is only a label while
    neither the project nor any schedule lists environments; see ``Environment.binding()``. Use this
    in code that also runs outside the nodes, or whose work a process with another label must be
    able to continue.
    """
    environment = environment or current_environment()
    if not environment.name:
        return Q()
    if environment.defaults:
        return is_own
    schedules = model.schedule.field.related_model.objects.order_by()
    return is_own | Q(~Exists(schedules.filter(HAS_OWN_ENVIRONMENTS)))


def _is_listed(environment: Environment) -> Q:
    if not environment.name:
        return Q(environments=EVERYWHERE)
    words = Concat(Value(" "), "environments", Value(" "))
    return Q(environments=EVERYWHERE) | Q(IContains(words, f" {environment.name} "))
