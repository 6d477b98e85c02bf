"""Find the calls that wait for an environment which has been renamed.

Such a call looks like one of another environment that shares the database and has no node at the
moment, or like one in a copy of the database. Neither of those is this environment's problem.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from django.db.models import Min
from django.utils.translation import ngettext

from distcron_app.clock import EPOCH
from distcron_app.conf import current_environment
from distcron_app.conf.environments import STAMP_LENGTH
from distcron_app.jobs.tasks.django_tasks import CALL, NOT_DEFAULT
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.models import Node, Run, Schedule
from distcron_app.models.environments import HAS_OWN_ENVIRONMENTS
from distcron_app.queries.cluster.nodes import Membership


class Stranded(NamedTuple):
    """The queued calls of one task that are tied to a former name. ``run_id`` is one of them."""

    run_id: int
    environment: str
    call_count: int

    def __str__(self) -> str:
        message = ngettext(
            "%(count)d call waits for the environment “%(name)s”, which has no node. If you "
            "renamed it, run a node with the old ENVIRONMENT until the call has finished. "
            "Otherwise, cancel the call.",
            "%(count)d calls wait for the environment “%(name)s”, which has no node. If you "
            "renamed it, run a node with the old ENVIRONMENT until the calls have finished. "
            "Otherwise, cancel the calls.",
            self.call_count,
        )
        return message % {"count": self.call_count, "name": self.environment}


def find_stranded(run_ids: Sequence[int], members: Membership) -> dict[int, Stranded]:
    """Return the stranded calls by schedule id, given overdue calls of other environments."""
    if not run_ids:
        return {}
    environment, nodes = current_environment(), (*members.alive, *members.waiting)
    is_default = environment.runs("")
    in_use = {node.environment for node in nodes} | _listed_names()
    # A default name that has left DEFAULT_ENVIRONMENTS is certain to be gone. Any other name counts
    # as replaced only if its call is older than the nodes of this environment.
    since = members.now if is_default and environment.defaults else _first_start()
    calls = Run.objects.filter(pk_in(run_ids), effective_at__lt=since or EPOCH).order_by("pk")
    rows = calls.values_list("schedule", "pk", "requested_in", f"arguments__{CALL}__{NOT_DEFAULT}")
    found: dict[int, Stranded] = {}
    for schedule_id, pk, name, was_not_default in rows:
        is_alike = is_default != bool(was_not_default)
        if is_alike and name[:STAMP_LENGTH] not in in_use and schedule_id not in found:
            queued = Run.objects.in_lines().filter(schedule=schedule_id, requested_in=name)
            found[schedule_id] = Stranded(pk, name, queued.count())
    return found


def _listed_names() -> set[str]:
    """Return the environments that the settings or a schedule still name."""
    limited = Schedule.objects.filter(HAS_OWN_ENVIRONMENTS).order_by()
    texts = limited.values_list("environments", flat=True).distinct()
    return {*current_environment().defaults, *" ".join(texts).lower().split()}


def _first_start() -> datetime | None:
    nodes = Node.objects.filter(environment=current_environment().stamp)
    at: datetime | None = nodes.aggregate(at=Min("started_at"))["at"]
    return at
