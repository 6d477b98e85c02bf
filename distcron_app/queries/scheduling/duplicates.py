"""Find schedules that do the same work at the same times.

Two active schedules are duplicates if they have the same job, arguments, queue and timing, and if
their environments and their start and end dates overlap. Other options are ignored, because the job
runs twice whatever they are. A schedule whose pause will end by itself counts as active. Schedules
with a secret argument are not compared, because the warning would confirm a guess at its value.
"""

import dataclasses
import functools
import itertools
import json
import operator
import re
from collections import Counter, defaultdict, namedtuple
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from django.db.models import JSONField, Q, QuerySet
from django.db.models.fields.json import KeyTransform
from django.utils.translation import gettext as _

from distcron_app.clock import EPOCH, utc_now
from distcron_app.conf import current_environment
from distcron_app.database.bulk import inline_ids
from distcron_app.database.compiled import Placeholder, compiled
from distcron_app.database.exact_json import same_value
from distcron_app.database.instants import InstantField
from distcron_app.errors import TimetableError, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.conversion import to_json
from distcron_app.jobs.secrets.masking import masked_arguments
from distcron_app.models import Schedule
from distcron_app.models.schedule_fields import TIMETABLE_FIELDS
from distcron_app.models.timetables import timetable_of
from distcron_app.timetable.kinds import Timetable, have_same_times

_CALL_FIELDS = ("job", "queue", "arguments")
# Only an edit of one of these fields can turn a schedule into a duplicate.
COMPARED_FIELDS = (*_CALL_FIELDS, *TIMETABLE_FIELDS, "starts_at", "ends_at", "environments")
_FIELDS = ("pk", "key", "state", "next_run_at", "created_at", "defined_in", "left_code_at")
_COLUMNS = (*_FIELDS, "paused_until", *COMPARED_FIELDS)
# A quick search gives up if more other schedules than this are due at the same time. No index has
# the arguments, so a loop that creates a schedule per customer would otherwise take quadratic time.
_MAX_SEARCHED = 1000
# For up to this many schedules, the database filters the candidates by their arguments.
_MAX_FILTERED = 10
# A schedule is compared with at most this many others that have its arguments and its next run.
_MAX_COMPARED = 50
_PLAIN_NAME = re.compile(r"[a-zA-Z](?:_?[a-zA-Z0-9])*+")

# The values of a schedule that the search needs, which take far less memory than the instance.
if TYPE_CHECKING:
    Outline = Any
else:
    Outline = namedtuple("Outline", _COLUMNS)
_values = operator.attrgetter(*_COLUMNS)
_timing = operator.attrgetter(*TIMETABLE_FIELDS)
_encode = json.JSONEncoder(sort_keys=True, default=str).encode


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Duplicate:
    """The schedule ``key`` repeats ``original``. With ``is_adoptable``, only ``key`` is in code."""

    key: str
    original: str
    is_adoptable: bool

    @property
    def problem(self) -> str:
        message = _("Schedule %s has the same job, arguments and timing, so the job runs twice.")
        return message % self.original

    @property
    def remedy(self) -> str:
        if not self.is_adoptable:
            return _("Pause or remove one of them.")
        message = _(
            "Pause or delete %(key)s. Or, to keep its history, set key=%(key)r in the code and "
            "run: python manage.py schedulerctl sync --adopt %(key)s"
        )
        return message % {"key": self.original}

    def __str__(self) -> str:
        # Quote the key, because the admin capitalizes the first letter of a message.
        return f"“{self.key}”: {self.problem} {self.remedy}"


def outline(schedule: Schedule) -> Outline:
    return Outline._make(_values(schedule))


def stored_outlines(ids: Collection[int]) -> Iterable[Outline]:
    """Return the outlines of these schedules, oldest first."""
    if not ids:
        return ()
    rows = Schedule.objects.filter(pk__in=inline_ids(ids)).order_by("pk")
    return map(Outline._make, rows.values_list(*_COLUMNS))


def find_duplicates(
    schedules: Iterable[Schedule | Outline],
    among: QuerySet[Schedule] | None = None,
    *,
    without: Collection[str] = (),
    is_quick: bool = False,
) -> list[Duplicate]:
    """Return those of ``schedules`` that repeat a stored schedule, or an earlier one in the list.

    They need not be saved. Only stored schedules in ``among`` count, and none whose key is in
    ``without``. The search reads the table once, so pass all schedules in one call. Code that may
    be called in a loop passes saved schedules and ``is_quick``, which uses an index instead.
    """
    given = list(schedules)
    rows = [row for row in given if _will_run(row) and row.kind != "manual"]
    if not rows:
        return []
    call = _call_reader()
    calls = [call(row.job, row.queue, row.arguments) for row in rows]
    uses, skipped = Counter(calls), {*without, *(row.key for row in given)}
    ids = []
    for pk, key, *values in _candidates(rows, among, is_quick=is_quick):
        if key not in skipped and (same := call(*values)) in uses:
            uses[same] += 1
            ids.append(pk)
    repeated = [row for row, each in zip(rows, calls, strict=True) if uses[each] > 1]
    return list(_pair(stored_outlines(ids), repeated, call))


def all_duplicates() -> list[Duplicate]:
    """Return every stored schedule that repeats an older one. At most two queries."""
    call, ids = _call_reader(), defaultdict(list)
    for pk, *values in _active().values_list("pk", *_CALL_FIELDS):
        ids[call(*values)].append(pk)
    repeated = [pk for same in ids.values() if len(same) > 1 for pk in same]
    return list(_pair((), stored_outlines(repeated), call))


def _will_run(row: Outline) -> bool:
    will_resume = row.state == Schedule.State.PAUSED and row.paused_until is not None
    return will_resume or row.state == Schedule.State.ACTIVE


def _active() -> QuerySet[Schedule]:
    timed = Schedule.objects.exclude(kind=Schedule.Kind.MANUAL)
    return (timed.filter(state=Schedule.State.ACTIVE) | timed.timed_pauses()).order_by()


def _due_with(rows: Collection[Outline]) -> set[int]:
    """Return the ids of the schedules that may be due with ``rows``, unless they are too many."""
    times = [row.next_run_at for row in rows if row.next_run_at]
    periods = [(min(times), max(times))] if times else []
    if any(row.kind != Schedule.Kind.ONCE for row in rows):
        # The next run of a recurring schedule stays in the past while no node is running, and that
        # of an equal interval can be anywhere within one period.
        seconds = max(row.interval_seconds or 0 for row in rows)
        periods.append((EPOCH, utc_now() + timedelta(seconds=seconds)))
    limit, ids = _MAX_SEARCHED + 2 * len(rows), set[int]()
    groups = [_due_between().rows(limit + 1, first=first, last=last) for first, last in periods]
    for group in (*groups, _timed_pauses().rows(limit + 1)):
        ids.update(pk for (pk,) in (group if len(group) <= limit else ()))
    return ids


@compiled
def _timed_pauses() -> QuerySet[Any]:
    return Schedule.objects.timed_pauses().order_by().values_list("pk")


@compiled
def _due_between() -> QuerySet[Any]:
    first, last = (Placeholder(name, InstantField()) for name in ("first", "last"))
    active = Schedule.objects.filter(state=Schedule.State.ACTIVE).order_by()
    return active.filter(next_run_at__gte=first, next_run_at__lte=last).values_list("pk")


def _candidates(
    rows: Collection[Outline], among: QuerySet[Schedule] | None, *, is_quick: bool
) -> Iterable[tuple[Any, ...]]:
    """Return the id, key and _CALL_FIELDS of the stored schedules that ``rows`` may repeat."""
    if not is_quick:
        found = _active()
    elif ids := _due_with(rows) - {row.pk for row in rows}:
        # The state is not a condition here, or SQLite would prefer its index to the primary key.
        found = Schedule.objects.filter(pk__in=inline_ids(ids)).order_by()
    else:
        return ()
    if among is not None:
        found = found.filter(pk__in=among.order_by().values("pk"))
    return _narrowed(found, rows).values_list("pk", "key", *_CALL_FIELDS)


def _narrowed(candidates: QuerySet[Schedule], rows: Collection[Outline]) -> QuerySet[Schedule]:
    """Filter out, in the database, most candidates that have another job or other arguments."""
    if len(rows) > _MAX_FILTERED:
        return candidates.filter(job__in={row.job for row in rows})
    conditions = []
    for row in rows:
        values = _plain_values("arguments", _given(row.job, row.arguments, _defaults(row.job)))
        conditions.append(Q(*itertools.islice(values, 10), job=row.job))
    return candidates.filter(functools.reduce(operator.or_, conditions))


def _plain_values(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield a lookup for each integer and text in JSON data that all databases compare alike."""
    if isinstance(value, dict | list):
        for name, item in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(name, int) or _is_plain_name(name):
                yield from _plain_values(f"{path}__{name}", item)
    else:
        is_text = isinstance(value, str) and value.isascii() and value.isprintable()
        if is_text or (type(value) is int and abs(value) < 2**53):
            yield f"{path}__exact", value


def _is_plain_name(name: str) -> bool:
    """Return whether a filter can name this JSON key, and would not take it for a lookup."""
    is_lookup = name in KeyTransform.get_class_lookups() or name in JSONField.get_class_lookups()
    return not is_lookup and _PLAIN_NAME.fullmatch(name) is not None


def _call_reader() -> Callable[..., Hashable]:
    """Return a function of the _CALL_FIELDS whose results are equal for the same work."""
    defaults = functools.cache(_defaults)
    return lambda job, queue, arguments: (
        job,
        queue,
        _encode(_given(job, arguments, defaults(job))),
    )


def _defaults(job: str) -> dict[str, Any]:
    try:
        parameters = registry.get(job).parameters
    except UnknownJob:
        return {}
    defaults = {each.name: to_json(each.default) for each in parameters if not each.is_required}
    # A default that is not JSON equals no stored value, and comparing it may raise.
    return {name: value for name, value in defaults.items() if not json_problem({name: value})}


def _given(job: str, arguments: Any, defaults: Mapping[str, Any]) -> Any:
    """Return the arguments without those that have the same effect as their default."""
    if not (defaults and isinstance(arguments, dict)):
        return arguments
    empty: tuple[Any, ...] = ([], {}) if job in (MANAGEMENT_COMMAND, SHELL_COMMAND) else ()
    return {
        name: value
        for name, value in arguments.items()
        if name not in defaults or not (value in empty or same_value([value], [defaults[name]]))
    }


def _pair(
    others: Iterable[Outline], rows: Iterable[Outline], call: Callable[..., Hashable]
) -> Iterator[Duplicate]:
    """Yield each of ``rows`` that repeats one of ``others``, or an earlier row."""
    now, seen = utc_now(), defaultdict[Hashable, list[Outline]](list)

    def groups(row: Outline) -> list[list[Outline]]:
        """Return the earlier schedules that do this work at its next time, or at its interval."""
        if _has_secret(row):
            return []
        try:
            first = _timetable(row).next_after(now)
        except TimetableError:
            return []
        work = call(row.job, row.queue, row.arguments)
        period = row.interval_seconds if row.kind == Schedule.Kind.INTERVAL else None
        return [seen[work, each] for each in (first, period) if each]

    for row in others:
        for group in groups(row):
            group.append(row)
    for row in rows:
        own = groups(row)
        near = (other for group in own for other in group[:_MAX_COMPARED])
        if original := next((other for other in near if _coincide(row, other, now)), None):
            is_adoptable = bool(row.defined_in and not row.left_code_at and not original.defined_in)
            yield Duplicate(key=row.key, original=original.key, is_adoptable=is_adoptable)
        else:
            for group in own:
                group.append(row)


def _has_secret(row: Outline) -> bool:
    if not isinstance(row.arguments, dict):
        return False
    declared = registry.declared_secrets(row.job, row.arguments)
    return masked_arguments(row.arguments, declared) != row.arguments


def _coincide(one: Outline, other: Outline, now: datetime) -> bool:
    both = (one, other)
    names, other_names = (current_environment().limit(row.environments) for row in both)
    if names and other_names and set(names).isdisjoint(other_names):
        return False
    now = max(now, *(row.paused_until or now for row in both))
    start = max(now, *(row.starts_at or now for row in both))
    if any(row.ends_at and row.ends_at <= start for row in both):
        return False
    # Equal intervals count unless one was given a start, which may stagger them on purpose.
    is_interval = one.kind == other.kind == Schedule.Kind.INTERVAL
    is_same_period = is_interval and one.interval_seconds == other.interval_seconds
    if is_same_period and not any(map(_has_chosen_start, both)):
        return True
    return have_same_times(_timetable(one), _timetable(other), now)


def _has_chosen_start(row: Outline) -> bool:
    start = row.interval_anchor
    return start not in (None, EPOCH) and abs(start - row.created_at) > timedelta(minutes=1)


def _timetable(row: Outline) -> Timetable:
    return timetable_of(_timing(row), None, Schedule.Excluded.SKIP)
