"""``schedulerctl status``."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from django.core.management.base import CommandParser
from django.db.models import Count
from django.utils import formats
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext, pgettext

import distcron_app
from distcron_app.clock import Clock
from distcron_app.database.connection import connection
from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.lifecycle.nodes import ALIVE, computed_state
from distcron_app.lifecycle.unsynced import find_unsynced
from distcron_app.locks.levels import get_backend
from distcron_app.management.cli.arguments import add_watch
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, FAILED, Exit
from distcron_app.management.cli.output import states
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import watch
from distcron_app.management.cli.standstill import warn_of_nodes
from distcron_app.models import Incident, Node, Run, Schedule
from distcron_app.queries.cluster import node_warnings
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.cluster.versions import shorten_names
from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    DATETIME,
    NUMBER,
    OBJECT,
    STRING,
    Document,
    Schemas,
    array,
    iso,
    nullable,
    record,
)
from distcron_app.queries.monitoring.health import (
    Health,
    count_recent_failures,
    ping_locks,
    read_health,
    read_scheduler_health,
)
from distcron_app.queries.monitoring.stalls import Lateness
from distcron_app.queries.waiting.causes import Stranded, Unsynced
from distcron_app.text.formatting import LATENESS_LABELS

HELP = gettext_lazy("Show a health summary; exit 1 if unhealthy.")
EXAMPLES = ("", "--scheduler-only --json")


class _Status:
    """A status snapshot. ``locks_ms`` is None if the lock backend is unavailable."""

    def __init__(self) -> None:
        clock = Clock()
        started_at = clock.monotonic()
        self.now = database_now()
        self.database_ms = round((clock.monotonic() - started_at) * 1000, 1)
        version = ".".join(map(str, connection.get_database_version()))
        self.database = f"{connection.display_name} {version}"
        self.locks = get_backend().name
        nodes = [(node, computed_state(node, self.now)) for node in Node.objects.scheduling()]
        self.retired = sum(bool(node.retired_at) for node, state in nodes if state in ALIVE)
        self.nodes = Counter(state for node, state in nodes if not node.retired_at)
        self.alive = sum(self.nodes[state] for state in ALIVE)
        self.locks_ms, problem = ping_locks()
        self.members = members = read_membership()
        self.locks_problem = problem or next((node.alert for node in members.without_locks), "")
        self.zone_data = node_warnings.warning_texts(members, node_warnings.ZONE_DATA)
        self.unserved = node_warnings.warning_texts(members, node_warnings.UNSERVED_QUEUE)
        counts = (
            Schedule.objects.of(SCHEDULES).order_by().values_list("state").annotate(Count("pk"))
        )
        self.schedules = dict.fromkeys(Schedule.State.values, 0) | dict(counts)
        failures = count_recent_failures()
        self.lost, self.failed = failures[Run.State.LOST], failures[Run.State.FAILED]
        self.health = read_health(members)
        self.scheduler_health = read_scheduler_health(
            self.health, locks_answer=self.locks_ms is not None, lost=self.lost
        )
        self.running = Run.objects.filter(state=Run.State.RUNNING).count()
        self.over_limit = Run.objects.over_limit().count()
        self.queued = Run.objects.here().filter(state=Run.State.QUEUED).count()
        self.queued += Run.objects.filter(state=Run.State.CLAIMED).count()


_LOCKS = Document[_Status](
    backend=(STRING, lambda status: status.locks),
    answers=(BOOLEAN, lambda status: status.locks_ms is not None),
    ping_ms=(nullable(NUMBER), lambda status: status.locks_ms),
    problem=(STRING, lambda status: status.locks_problem),
)
_STATUS = Document[_Status](
    at=(DATETIME, lambda status: iso(status.now)),
    distcron=(STRING, lambda status: distcron_app.__version__),
    healthy=(BOOLEAN, lambda status: status.health.is_healthy),
    problems=(array(STRING), lambda status: status.health.problems),
    checks=(OBJECT, lambda status: status.health.checks),
    scheduler_healthy=(BOOLEAN, lambda status: status.scheduler_health.is_healthy),
    scheduler_problems=(array(STRING), lambda status: status.scheduler_health.problems),
    warnings=(array(STRING), lambda status: _warnings(status)),
    database=(
        record(name=STRING, ping_ms=NUMBER),
        lambda status: {"name": status.database, "ping_ms": status.database_ms},
    ),
    locks=(_LOCKS, _LOCKS.serialize),
    nodes=(
        record(alive=COUNT, suspect=COUNT),
        lambda status: {"alive": status.alive, "suspect": status.nodes["suspect"]},
    ),
    schedules=(OBJECT, lambda status: status.schedules),
    overdue=(COUNT, lambda status: status.health.checks["overdue"]),
    running=(COUNT, lambda status: status.running),
    over_limit=(COUNT, lambda status: status.over_limit),
    queued=(COUNT, lambda status: status.queued),
    lost_24h=(COUNT, lambda status: status.lost),
    failed_24h=(COUNT, lambda status: status.failed),
    maintenance=(BOOLEAN, lambda status: status.members.maintenance is not None),
)
SCHEMAS: Schemas = {"status": [_STATUS]}

_MAX_LISTED = 5  # The most schedules that are named for each check.


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--scheduler-only",
        action="store_true",
        help=_(
            "Fail only if the locks or all nodes are unavailable, a node cannot send alerts, a "
            "schedule is overdue, or a run was lost in the last 24 hours."
        ),
    )
    add_watch(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    watch(
        console, options["watch"], lambda: _show(console, scheduler_only=options["scheduler_only"])
    )


def _show(console: Console, *, scheduler_only: bool) -> None:
    """Print the status. Raise Exit if it is unhealthy."""
    status = _Status()
    if console.options.as_json:
        console.json("status", **_STATUS.serialize(status))
    else:
        columns = [Column(title=""), Column(title=""), Column(title="", flexible=True)]
        console.table(columns, list(_rows(status)), has_header=False)
    warn_of_nodes(console, status.members)
    health = status.scheduler_health if scheduler_only else status.health
    if not health.is_healthy:
        code = DEPENDENCY_DOWN if health.checks["locks_unavailable"] else FAILED
        raise Exit(code, _("unhealthy: %s") % "; ".join(health.problems))


def _rows(status: _Status) -> Iterator[list[Cell | str]]:
    ping_message = _("%(name)s, ping %(ms)s ms")
    locks = (
        _("%(name)s, unavailable: %(cause)s")
        % {"name": status.locks, "cause": status.locks_problem}
        if status.locks_ms is None
        else ping_message % {"name": status.locks, "ms": formats.number_format(status.locks_ms, 1)}
    )
    database = ping_message % {
        "name": status.database,
        "ms": formats.number_format(status.database_ms, 1),
    }
    checks = status.health.checks
    if checks["locks_unavailable"] and status.locks_ms is not None:
        locks = _("a lock level is unavailable. See: python manage.py schedulerctl locks")
        if names := [node.name for node in status.members.without_locks]:
            locks = _("unavailable on these nodes: %s") % ", ".join(names)
    rare = (("stuck_locks", _("stuck locks")), ("undelivered", _("unreachable recipients")))
    yield _row(True, _("database"), database)
    yield _row(not checks["locks_unavailable"], _("locks"), locks)
    yield _row(not (checks["no_nodes"] or checks["all_paused"]), _("nodes"), _node_summary(status))
    for node in status.members.reporting:
        if node.is_unhealthy or node.alert:
            yield _row(False if node.is_unhealthy else None, node.name, node.alert)
    if maintenance := status.members.maintenance:
        yield _row(None, _("maintenance"), _("no runs will start: %s") % maintenance.reason)
    yield from (_row(None, _("time zone data"), text) for text in status.zone_data)
    yield from (_row(None, _("queues"), text) for text in status.unserved)
    if count := status.over_limit:
        message = ngettext("%d run was asked to stop", "%d runs were asked to stop", count)
        yield _row(None, _("timeout exceeded"), message % count)
    yield from (_row(False, label, str(checks[name])) for name, label in rare if checks[name])
    yield _row(not checks["invalid"], _("schedules"), _schedule_summary(status))
    yield from _schedule_rows(status.health)
    yield _row(True, _("runs"), _("%(running)d running, %(queued)d queued") % vars(status))
    for label, count in ((_("lost in 24 h"), status.lost), (_("failed in 24 h"), status.failed)):
        yield _row(None if count else True, label, str(count))


def _schedule_rows(health: Health) -> Iterator[list[Cell | str]]:
    for problem in Incident.Problem:
        ids = health.verdicts.ids(problem)
        yield _row(not ids, str(problem.label), _count_and_keys(ids, health))
    for full in health.verdicts.full_slots:
        yield _row(False, _("slots"), str(full))
    for stall in health.verdicts.stalls.values():
        if isinstance(stall, Stranded):
            yield _row(False, _("environment"), str(stall.evidence))
    for text in _unsynced_lines(health):
        yield _row(False, _("not synced"), text)
    for lateness in (Lateness.IN_TURN, Lateness.IN_MAINTENANCE):
        if ids := health.verdicts.late_ids(lateness):
            yield _row(True, str(LATENESS_LABELS[lateness.value]), _count_and_keys(ids, health))
    failing = sorted(health.failing)
    yield _row(not failing, pgettext("state", "failing"), _count_and_keys(failing, health))


def _unsynced_lines(health: Health) -> list[str]:
    """Return a line for each remedy. A sync cannot help if this process's code is synced."""
    keys = health.verdicts.unsynced_keys
    here = find_unsynced(keys) if keys else {}
    other_code = _(
        "The database matches this command's code, so the nodes run other code. If this command "
        "has the deployed code, restart or replace the nodes. Otherwise, run this with the "
        "deployed code: python manage.py schedulerctl sync"
    )
    by_advice: dict[str, list[str]] = {}
    for stall in health.verdicts.stalls.values():
        if isinstance(stall, Unsynced):
            schedule = stall.schedule
            advice = stall.describe(schedule) if schedule.key in here else other_code
            by_advice.setdefault(advice, []).append(schedule.key)
    return [f"{shorten_names(sorted(names))}. {advice}" for advice, names in by_advice.items()]


def _count_and_keys(ids: list[int], health: Health) -> str:
    keys = sorted(each.handle for each in health.verdicts.schedules(ids[:_MAX_LISTED]))
    more = ", …" if len(ids) > _MAX_LISTED else ""
    return f"{len(ids)} ({', '.join(keys)}{more})" if ids else "0"


def _row(is_ok: bool | None, label: str, text: str) -> list[Cell | str]:
    """Return a row of the table. If ``is_ok`` is None, it is a warning, which is not unhealthy."""
    marks = {True: ("ok", _("ok")), None: ("warn", _("warning")), False: ("bad", _("problem"))}
    return [states.cell(*marks[is_ok]), label, text]


def _node_summary(status: _Status) -> str:
    if status.members.waiting and not status.alive:
        return _("waiting for the next trigger")
    text = _("%d alive") % status.alive
    if sleeping := status.nodes["sleeping"]:
        text += ", " + _("%d of them sleeping") % sleeping
    if status.nodes["suspect"]:
        text += ", " + _("%d of them suspect") % status.nodes["suspect"]
    if status.retired:
        text += ", " + _("%d retired") % status.retired
    if status.members.is_all_paused:
        text += ", " + _("all nodes are paused")
    return text


def _schedule_summary(status: _Status) -> str:
    parts = (
        f"{count} {states.schedule_label(state)}"
        for state, count in status.schedules.items()
        if count
    )
    return ", ".join(parts) or _("none yet")


def _warnings(status: _Status) -> list[str]:
    unsynced = (f"{_('not synced')}: {text}" for text in _unsynced_lines(status.health))
    full_slots = map(str, status.health.verdicts.full_slots)
    return [*status.zone_data, *status.unserved, *full_slots, *unsynced]
