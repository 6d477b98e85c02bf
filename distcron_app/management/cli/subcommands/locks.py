"""``schedulerctl locks``."""

import argparse
import math
import shlex
from typing import Any

from django.core.management.base import CommandParser
from django.utils import formats
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.instants import database_now
from distcron_app.lifecycle.nodes import STATE_LABELS
from distcron_app.locks.base import named_lock_name
from distcron_app.locks.levels import level_problem
from distcron_app.management.cli.arguments import (
    add_actions,
    add_change_flags,
    add_level,
    add_watch,
)
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, NOT_FOUND, REFUSED, USAGE, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize
from distcron_app.management.cli.output import states
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import watch
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.locks import LockRelease
from distcron_app.queries.documents.locks import LOCK, LOCK_REPORT
from distcron_app.queries.json_schema import (
    BOOLEAN,
    INTEGER,
    STRING,
    Document,
    Schemas,
    array,
    nullable,
    record,
)
from distcron_app.queries.locks.release import holder_of, release_effects
from distcron_app.queries.locks.report import (
    held_locks,
    lock_by_name,
    lock_for_schedule,
    matching_locks,
)
from distcron_app.queries.locks.types import EXPIRES, HEALTHY, STUCK, HeldLock, LockReport
from distcron_app.text.formatting import format_approximate, format_duration

HELP = gettext_lazy("List, inspect or release locks.")
EXAMPLES = ("--wide", "--level standard --json")

_RELEASE = Document[LockRelease](
    was_held=(nullable(BOOLEAN), lambda result: result.was_held),
    problem=(STRING, lambda result: result.problem),
    fencing_token=(nullable(INTEGER), lambda result: result.fencing_token),
    requeued=(array(INTEGER), lambda result: list(result.requeued)),
    lost=(array(INTEGER), lambda result: list(result.lost)),
)
_RELEASED = record(name=STRING, level=STRING, schedule=nullable(STRING), **_RELEASE["properties"])
SCHEMAS: Schemas = {
    "locks": [
        LOCK_REPORT,
        record(lock=LOCK),
        record(released=_RELEASED),
    ]
}

_MAX_LISTED = 10  # maximum locks listed in an error
_VERDICTS = {
    HEALTHY: gettext_lazy("healthy"),
    EXPIRES: gettext_lazy("expiring"),
    STUCK: gettext_lazy("STUCK"),
}
_COLUMNS = (
    Column(title=gettext_lazy("NAME"), flexible=True),
    Column(title=gettext_lazy("LOCK"), wide_only=True),
    Column(title=gettext_lazy("LEVEL"), wide_only=True),
    Column(title=gettext_lazy("HOLDER"), flexible=True),
    Column(title=gettext_lazy("NODE"), wide_only=True),
    Column(title=gettext_lazy("RUN"), right=True),
    Column(title=gettext_lazy("AGE"), right=True),
    Column(title=gettext_lazy("TTL"), right=True),
    Column(title=gettext_lazy("RENEWALS"), right=True, wide_only=True),
    Column(title=gettext_lazy("FENCING"), right=True),
    Column(title=gettext_lazy("OWNER"), wide_only=True),
    Column(title=gettext_lazy("STATUS")),
    Column(title=gettext_lazy("REASON"), wide_only=True),
)


def add_arguments(parser: CommandParser) -> None:
    add_watch(parser)
    add_level(parser, default=None)
    ttl, release = add_actions(
        parser,
        ttl=_("Show a lock's holder, node and remaining TTL."),
        release=_("Force-release a lock and revoke its run from the node."),
    )
    add_change_flags(release, requires_reason=True)
    for action in (ttl, release):
        action.add_argument(
            "name",
            metavar="NAME",
            help=_("Schedule key, full lock name, or the name passed to lock()."),
        )
        add_level(action, default=argparse.SUPPRESS)


def handle(console: Console, options: dict[str, Any]) -> None:
    if options["level"] and (problem := level_problem(options["level"])):
        raise Exit(USAGE, problem)
    _ACTIONS[options["action"]](console, options)


def _list(console: Console, options: dict[str, Any]) -> None:
    def show() -> None:
        held = held_locks(database_now(), level=options["level"] or "")
        if level := options["level"]:
            held = LockReport(
                levels=tuple(item for item in held.levels if item.name == level),
                locks=tuple(lock for lock in held.locks if lock.level == level),
            )
        if any(item.answers for item in held.levels):
            _show(console, held)
        if held.unknown:
            raise Exit(DEPENDENCY_DOWN, _unavailable_text(held))

    watch(console, options["watch"], show)


def _show(console: Console, held: LockReport) -> None:
    locks = held.locks
    if console.options.as_json:
        console.json("locks", **LOCK_REPORT.serialize(held))
        return
    if not locks:
        console.info(_("No locks are held (backend: %s).") % held.levels[0].backend)
        return
    console.table(_COLUMNS, [_row(lock) for lock in locks])
    for lock in locks:
        if lock.verdict == STUCK:
            name = shlex.quote(lock.handle)
            command = f"python manage.py schedulerctl locks release {name} --reason TEXT"
            console.info(f"{lock.handle}: {lock.why} {command}", "red")


def _unavailable_text(held: LockReport) -> str:
    """Describe each unavailable backend once."""
    texts = {
        _("Lock backend %(backend)r: unavailable, %(cause)s.")
        % {"backend": level.backend or level.name, "cause": level.problem}: None
        for level in held.unknown
    }
    return " ".join(texts)


def _show_one(console: Console, options: dict[str, Any]) -> None:
    lock = _find_lock(options)
    if console.options.as_json:
        console.json("locks", lock=LOCK.serialize(lock))
        return
    console.details(_details(lock))


def _release(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.RELEASE_LOCK)
    lock = _find_lock(options)
    dry_run = options["dry_run"]
    _confirm(console, lock, confirmed=options["yes"] or dry_run)
    if dry_run:
        # Releasing a Redis lock cannot be rolled back, so a dry run only describes it.
        if console.options.as_json:
            console.json("locks", lock=LOCK.serialize(lock))
        console.dry_run_notice()
        return
    if not options["yes"] and holder_of(_find_lock(options)) != holder_of(lock):
        raise Exit(REFUSED, _("the lock has another holder now; nothing was changed."))
    result = actions.RELEASE_LOCK.perform(
        lock.name, level=lock.level, run=lock.run, **actor_kwargs(user, options)
    )
    if console.options.as_json:
        key = lock.schedule and lock.schedule.key
        data = {"name": lock.name, "level": lock.level, "schedule": key}
        console.json("locks", released=data | _RELEASE.serialize(result))
    else:
        console.line(f"{lock.handle}: {result.in_words()}")
    if result.problem:
        raise Exit(DEPENDENCY_DOWN, result.problem)


def _find_lock(options: dict[str, Any]) -> HeldLock:
    """Find a lock that is held or belongs to an active run. Raise Exit unless one matches."""
    name, level = options["name"], options["level"] or ""
    held = held_locks(database_now(), level=level)
    locks = matching_locks(held, name, level) or _expected_locks(name)
    if len(locks) == 1:
        return locks[0]
    if locks:
        raise Exit(USAGE, _ambiguous_text(name, locks))
    if held.unknown:
        raise Exit(DEPENDENCY_DOWN, _unavailable_text(held))
    raise Exit(NOT_FOUND, _not_held_text(name, held))


def _expected_locks(name: str) -> list[HeldLock]:
    """Return a lock that no backend lists by name, such as that of an active run or another host.

    ``name`` is a schedule key, a full lock name, or the name passed to ``lock()``.
    """
    schedule = Schedule.objects.filter(key=name).first()
    now = database_now()
    found = lock_for_schedule(schedule, now) if schedule else lock_by_name(name, now)
    return list(found.locks or lock_by_name(named_lock_name(name), now).locks)


def _ambiguous_text(name: str, locks: list[HeldLock]) -> str:
    if len({lock.name for lock in locks}) == 1:
        message = _("lock %(name)r: held at several levels (%(levels)s). Add --level.")
        return message % {"name": name, "levels": ", ".join(lock.level for lock in locks)}
    message = _("lock %(name)r: ambiguous. Use one of %(names)s.")
    return message % {"name": name, "names": ", ".join(repr(lock.name) for lock in locks)}


def _not_held_text(name: str, held: LockReport) -> str:
    names = [lock.handle for lock in held.locks[:_MAX_LISTED]]
    if not names:
        return _("lock %r: not held. No locks are held.") % name
    if len(held.locks) > _MAX_LISTED:
        names.append("…")
    return _("lock %(name)r: not held. Held: %(held)s") % {
        "name": name,
        "held": ", ".join(names),
    }


def _confirm(console: Console, lock: HeldLock, *, confirmed: bool) -> None:
    """Describe the consequences of a release and prompt for confirmation."""
    if not console.options.as_json:
        for title, text in _details(lock):
            console.info(f"{title}: {text}")
        for text in release_effects(lock):
            console.info(text, "yellow")
    question = _("Release the lock %r?") % lock.handle
    console.confirm(question, confirmed=confirmed)


def _row(lock: HeldLock) -> list[Cell | str]:
    info = lock.info
    return [
        lock.handle,
        lock.shown_name,
        lock.level,
        _holder_text(lock),
        _node_text(lock),
        str(lock.run.pk) if lock.run else "-",
        _age_text(info.age_ms if info else None),
        _ttl_text(lock),
        "-" if info is None or info.renewals is None else str(info.renewals),
        str(lock.run.fencing_token) if lock.run else "-",
        (info.owner_token if info else None) or "-",
        states.cell(lock.verdict, _VERDICTS[lock.verdict]),
        lock.why,
    ]


def _details(lock: HeldLock) -> list[tuple[str, str]]:
    verdict = f"{_VERDICTS[lock.verdict]}. {lock.why}" if lock.verdict else _("not found")
    return [
        (_("lock"), f"{lock.handle} ({lock.shown_name})" if lock.schedule else lock.name),
        (_("level"), lock.level),
        (_("holder"), _holder_text(lock)),
        (_("node"), _node_text(lock)),
        (_("run"), f"{lock.run.pk}, {states.run_label(lock.run.state)}" if lock.run else "-"),
        (_("age"), _age_text(lock.info.age_ms if lock.info else None)),
        (_("TTL"), _ttl_text(lock)),
        (_("fencing token"), str(lock.run.fencing_token) if lock.run else "-"),
        (_("status"), verdict),
    ]


def _holder_text(lock: HeldLock) -> str:
    holder = lock.holder or _("unknown")
    if lock.job_schedule:
        return f"{holder} · {lock.job_schedule.name}"
    return f"{holder} {lock.owner_prefix}…" if lock.owner_prefix else holder


def _node_text(lock: HeldLock) -> str:
    if lock.node is None:
        return "-"
    return f"{lock.node.name}, {STATE_LABELS[lock.node_state]}"


def _age_text(age_ms: int | None) -> str:
    return "-" if age_ms is None else format_approximate(age_ms / 1000)


def _ttl_text(lock: HeldLock) -> str:
    """Format the remaining and granted TTL, e.g. ``21.4/30 s``."""
    if lock.info is None:
        return "-"
    if lock.info.ttl_ms is None:
        return _("none")
    remaining, granted = lock.info.ttl_ms / 1000, lock.info.granted_ms
    if granted is None or granted < lock.info.ttl_ms:
        return format_duration(remaining)
    left = formats.number_format(remaining, 1) if remaining < 100 else math.floor(remaining)
    params = {"left": left, "granted": f"{granted / 1000:g}"}
    return _("%(left)s/%(granted)s s") % params


_ACTIONS = {None: _list, "ttl": _show_one, "release": _release}
