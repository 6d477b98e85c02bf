"""Compute and check the chain links that would exist after a request.

Nothing is written here; the ``links`` module applies the plan.
"""

import dataclasses
import graphlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from django.utils.translation import gettext as _

from distcron_app.errors import ChainCycle
from distcron_app.jobs.defined import defined_keys, defined_parents
from distcron_app.jobs.definitions import After
from distcron_app.models import ChainLink, Run, Schedule
from distcron_app.operations.permissions import RUN_SCHEDULE, job_permissions

# The maximum number of cycles to search for, because each search reads the whole graph. After that,
# all new links are refused.
_MAX_CYCLES = 50
_MAX_CYCLE_KEYS = 50  # the most keys that a message lists
_EVENTS = ChainLink.Event.values
# An export adds this suffix to the key of a lost parent. The lost link's event is unknown, so an
# import must not recreate the link, even if the key is in use again.
LOST_SUFFIX = " (lost)"


class Link(NamedTuple):
    """A chain link, by the keys of its schedules."""

    parent: str
    event: str
    follower: str

    @property
    def ends(self) -> tuple[str, str]:
        return self.parent, self.follower

    def __str__(self) -> str:
        return f"{self.parent} {self.event} → {self.follower}"


class Refusal(NamedTuple):
    """Why a link cannot be changed.

    Depending on ``reason``, ``names`` has the missing permissions, the unknown event, the missing
    keys, the keys of tasks or the keys in the cycle.
    """

    reason: Literal["permission", "event", "missing", "task", "cycle"]
    names: Sequence[str]

    def __str__(self) -> str:
        name = self.names[0]
        if self.reason == "permission":
            return _("You need the permission %s to change this link.") % name
        if self.reason == "event":
            message = _("unknown event %(event)r. Choose one of %(allowed)s.")
            return message % {"event": name, "allowed": ", ".join(_EVENTS)}
        if self.reason == "missing":
            return _("schedule %r does not exist.") % name
        if self.reason == "task":
            return _("%r is a task. A chain can only link schedules.") % name
        return str(ChainCycle(list(self.names[:_MAX_CYCLE_KEYS])))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LinkRequest:
    """The changes that one form, import, sync or API call asks for."""

    # The links that must exist afterwards.
    wanted: Collection[Link] = ()
    # The wanted links that are left out, instead of being refused, if their parent does not exist.
    optional: Collection[Link] = ()
    # Selects the stored links to remove. Wanted links and links from an ``after()`` are kept.
    removes: Callable[[Link], bool] | None = None
    # Selects the removals that the user may not have intended. The follower of each such link
    # stores the parent's key in ``lost_parent``, so that the follower is reported if nothing else
    # starts it.
    is_implicit: Callable[[Link], bool] | None = None
    # The keys of schedules that the user has declared to need no parent. Their ``lost_parent`` is
    # cleared.
    settled: Collection[str] = ()
    # Maps a wanted link to the stored link that it replaces, so that the row keeps its id.
    edits: Mapping[Link, Link] = dataclasses.field(default_factory=dict)
    # For a sync: the ``after()`` of each schedule, or None if it has none.
    in_code: Mapping[str, After | None] | None = None
    # The keys of new or renamed schedules, which a dry run assumes to exist. An ``after()`` that
    # waits for one of them gets its link.
    new_keys: Collection[str] = ()


@dataclasses.dataclass(slots=True, kw_only=True)
class LinkPlan:
    """The graph before and after a request. If any link is ``refused``, nothing is written."""

    # Maps each stored link to its primary key.
    stored: dict[Link, int] = dataclasses.field(default_factory=dict)
    final: set[Link] = dataclasses.field(default_factory=set)
    from_code: set[Link] = dataclasses.field(default_factory=set)
    # The links from a parent that was removed from the code, to a follower whose ``after()`` now
    # names another parent. A sync keeps such a link while the old parent has a run to finish.
    superseded: set[Link] = dataclasses.field(default_factory=set)
    refused: dict[Link, Refusal] = dataclasses.field(default_factory=dict)
    # Links that cannot be created but do not block the request: optional links and those in code.
    left_out: dict[Link, Refusal] = dataclasses.field(default_factory=dict)
    # The stored schedules at the ends of the changed links and of those ``from_code``, by key.
    schedules: dict[str, Schedule] = dataclasses.field(default_factory=dict)
    # The new ``lost_parent`` of each schedule in which it changes, by key.
    lost_parents: dict[str, str] = dataclasses.field(default_factory=dict)

    @property
    def added(self) -> list[Link]:
        return sorted(self.final - self.stored.keys())

    @property
    def removed(self) -> list[Link]:
        return sorted(self.stored.keys() - self.final)

    @property
    def changed(self) -> list[Link]:
        return [*self.removed, *self.added]

    @property
    def needs_write(self) -> bool:
        return not self.refused and bool(self.changed or self.lost_parents)


def plan_links(request: LinkRequest, user: Any = None) -> LinkPlan:
    """Return the result of a request. A ``user`` of None may change any link.

    Takes no query for an empty request, and otherwise up to four.
    """
    in_code = _waiting_for(request.new_keys) if request.in_code is None else request.in_code
    if not (request.wanted or request.removes or request.settled or in_code):
        return LinkPlan()
    plan = _apply(request, in_code)
    keys = {key for link in (*plan.changed, *plan.from_code) for key in link.ends}
    plan.schedules = Schedule.objects.in_bulk(keys.union(request.settled), field_name="key")
    if user is not None:
        plan.refused = dict(_forbidden(plan, user))
    # _cyclic() is a generator, so its search starts only after this loop has removed the invalid
    # links.
    for link, refusal in itertools.chain(_invalid(plan, request.new_keys), _cyclic(plan)):
        plan.final.discard(link)
        is_optional = refusal.reason == "missing" and link in request.optional
        may_wait = is_optional or link not in request.wanted
        (plan.left_out if may_wait else plan.refused).setdefault(link, refusal)
    plan.lost_parents = dict(_lost_parents(plan, request))
    return plan


def _waiting_for(keys: Collection[str]) -> dict[str, After]:
    """Return the ``after()`` definitions that name one of these keys but have no link yet.

    They are keyed by the follower's key. Only followers that were synced from the code are
    included.
    """
    defined = defined_parents() if keys else {}
    waiting = [key for key, after in defined.items() if after.parent in keys]
    if not waiting:
        return {}
    # Keep only the followers that are stored as this code defines them, apart from the missing
    # link. A row with times of its own, or with another link from code, was synced from another
    # version of the code.
    synced = Schedule.objects.from_code().filter(left_code_at=None, kind=Schedule.Kind.MANUAL)
    unlinked = synced.filter(key__in=waiting).exclude(followed__made_by_code=True)
    return {key: defined[key] for key in unlinked.values_list("key", flat=True)}


def _apply(request: LinkRequest, in_code: Mapping[str, After | None]) -> LinkPlan:
    """Return the plan with the requested changes applied, before any checks.

    A sync removes only the links that code created. A link that a user created stays the user's,
    even if the code defines it too.
    """
    from_code = {Link(*after, key) for key, after in in_code.items() if after}
    plan = LinkPlan(final={*request.wanted, *from_code}, from_code=from_code)
    defined, keys = defined_parents(), defined_keys()
    rows = ChainLink.objects.order_by().values_list(
        *("schedule__key", "event", "follower__key", "pk", "made_by_code"),
        *("follower__defined_in", "follower__left_code_at", "schedule__defined_in"),
    )
    for parent, event, follower, pk, made_by_code, place, left_at, parent_place in rows:
        link = Link(parent, event, follower)
        plan.stored[link] = pk
        if made_by_code and follower in in_code:
            after, has_left = in_code[follower], parent_place and parent not in keys
            if has_left and after and after.parent != parent and after.outcome == event:
                plan.superseded.add(link)
            continue
        is_defined = made_by_code or defined.get(follower) == After(parent, event)
        is_fixed = place and not left_at and is_defined
        if is_fixed or not (request.removes and request.removes(link)):
            plan.final.add(link)
    if parents := {link.parent for link in plan.superseded}:
        runs = Run.objects.open().filter(schedule__key__in=parents).order_by()
        busy = set(runs.not_held().values_list("schedule__key", flat=True))
        plan.final.update(link for link in plan.superseded if link.parent in busy)
    return plan


def _forbidden(plan: LinkPlan, user: Any) -> Iterator[tuple[Link, Refusal]]:
    for link in plan.changed:
        required = job_permissions(row.job for key in link.ends if (row := plan.schedules.get(key)))
        if link not in plan.stored and link not in plan.from_code:
            required.insert(0, RUN_SCHEDULE)
        if missing := [name for name in required if not user.has_perm(name)]:
            yield link, Refusal("permission", missing)


def _invalid(plan: LinkPlan, new_keys: Iterable[str]) -> Iterator[tuple[Link, Refusal]]:
    known = {*plan.schedules, *new_keys}
    tasks = {key for key, row in plan.schedules.items() if not row.workload.allows("edit")}
    for link in plan.added:
        if link.event not in _EVENTS:
            yield link, Refusal("event", [link.event])
        elif missing := [key for key in link.ends if key not in known]:
            yield link, Refusal("missing", missing)
        elif linked := [key for key in link.ends if key in tasks]:
            yield link, Refusal("task", linked)


def _cyclic(plan: LinkPlan) -> Iterator[tuple[Link, Refusal]]:
    """Yield the new links that close a cycle. A user's link is refused before one from code."""
    graph, new = set(plan.final), set(plan.added)
    for count in itertools.count(1):
        if not (cycle := new and _find_cycle(graph)):
            return
        steps = set(itertools.pairwise(cycle))
        links = {link for link in graph if link.ends in steps}
        culprits = ((links & new) - plan.from_code) or (links & new)
        for link in sorted(culprits):
            start = cycle.index(link.parent)
            yield link, Refusal("cycle", [*cycle[start:-1], *cycle[: start + 1]])
        # A cycle without a new link was stored without validation. Drop its links from the search,
        # so that other cycles can be found.
        graph, new = graph - (culprits or links), new - culprits
        if count == _MAX_CYCLES:
            yield from ((link, Refusal("cycle", cycle)) for link in sorted(new))
            return


def _find_cycle(links: Iterable[Link]) -> list[str]:
    parents = defaultdict(list)
    for link in sorted(links):
        parents[link.follower].append(link.parent)
    try:
        graphlib.TopologicalSorter(parents).prepare()
    except graphlib.CycleError as error:
        return list(error.args[1])
    return []


def _lost_parents(plan: LinkPlan, request: LinkRequest) -> Iterator[tuple[str, str]]:
    """Yield the key and new ``lost_parent`` of each schedule for which that value changes.

    A deliberate change of a schedule's parents clears an earlier loss.
    """
    implicit = filter(request.is_implicit, plan.removed) if request.is_implicit else ()
    lost = {link.follower: "" for link in (*plan.changed, *plan.from_code)}
    for link in (*implicit, *plan.left_out):
        lost[link.follower] = link.parent.removesuffix(LOST_SUFFIX)[:100]
    lost |= dict.fromkeys(request.settled, "")
    for key, parent in lost.items():
        row = plan.schedules.get(key)
        if row and not row.has_timetable and row.lost_parent != parent:
            yield key, parent
