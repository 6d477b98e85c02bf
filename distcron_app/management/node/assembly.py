"""Assemble and run the node of ``runscheduler``: its console, banner, workers and loop."""

import contextlib
import dataclasses
import functools
import gc
import io
import logging
import os
import platform
import sys
from collections.abc import Callable, Iterator
from typing import Any, TextIO, cast
from uuid import UUID

import django
from django.conf import settings
from django.core.management.base import CommandError, OutputWrapper
from django.db import DatabaseError, InterfaceError, OperationalError
from django.utils import formats
from django.utils.translation import gettext as _

import distcron_app
from distcron_app.checks.doctor.celery import check_celery
from distcron_app.checks.doctor.environments import check_environment
from distcron_app.checks.doctor.notifications import check_alerting
from distcron_app.checks.doctor.shutdown import server_stop_seconds
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.conf.config import get_valid_config
from distcron_app.database.connection import (
    connection,
    connection_pool_sizes,
    database_option,
    db_alias,
)
from distcron_app.database.error_kinds import describe_failure, unapplied_migrations
from distcron_app.database.instants import database_now
from distcron_app.database.limits import limit_connections, response_deadline
from distcron_app.errors import LockUnavailable
from distcron_app.jobs.workloads import SCHEDULES, TASKS, WORKLOADS
from distcron_app.lifecycle import nodes
from distcron_app.locks.base import LockBackend
from distcron_app.locks.database import pooling_problem
from distcron_app.locks.levels import close_backends, get_backend, get_level, level_problem
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, database_exit_code
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import (
    encodable,
    printable,
    supports_utf8,
    wants_colour,
)
from distcron_app.management.node.code_watch import code_watched
from distcron_app.management.node.node_options import NodeOptions
from distcron_app.management.parent import alert_sender, system
from distcron_app.management.parent.children import describe_sleep
from distcron_app.management.parent.lifeline import Role
from distcron_app.models import Schedule
from distcron_app.notifications.node_alerts import find_audiences
from distcron_app.queries.findings import OK
from distcron_app.runtime.lazy import preload
from distcron_app.scheduler.hot_restart import ParentLink
from distcron_app.scheduler.liveness.health import wait_for_database
from distcron_app.scheduler.liveness.watchdog import EXIT_DEPENDENCY_DOWN, Watchdog
from distcron_app.scheduler.logging.console import JsonConsole, Stream, TextConsole
from distcron_app.scheduler.logging.log_relay import LogRelay
from distcron_app.scheduler.loop import Scheduler
from distcron_app.scheduler.once import OneShotScheduler
from distcron_app.scheduler.sleeping import Sleep, SleepingScheduler
from distcron_app.scheduler.transactional import run_in_transaction
from distcron_app.text.formatting import format_relative
from distcron_app.transfer.from_code.deploy_problems import (
    find_problems,
    for_warning,
)
from distcron_app.transfer.sync.post_migrate import sync_after_migrate
from distcron_app.transfer.task_schedules import store_task_schedules
from distcron_app.workers.events import PoolBroken
from distcron_app.workers.node_side.fresh_pool import FreshPool
from distcron_app.workers.node_side.pool import ProcessPool
from distcron_app.workers.node_side.startup import start_workers
from distcron_app.workers.output.log_records import follow_rotations
from distcron_app.workers.spawning import worker_command

logger = logging.getLogger("distcron.scheduler")

# The maximum length of the error that is sent to the parent. Truncation may cut a secret in two,
# which masking would then miss. The limit is far beyond what an alert shows, so such a fragment
# never appears in the alert.
_MAX_ERROR_LENGTH = 16_000
# The most invalid schedules that the banner lists. It also shows their total.
_MAX_INVALID_SHOWN = 5


def run(
    config: Config,
    console: TextConsole | JsonConsole,
    relay: LogRelay | None,
    options: NodeOptions,
) -> int:
    """Start the workers, run the node until it stops, and return its exit code."""
    if isinstance(console, JsonConsole):
        console.node_name = config.label
    elif not options.is_repeated:
        console.write_line(
            f"distcron {distcron_app.__version__} · Django {django.get_version()} · "
            f"Python {platform.python_version()} · {config.label}, pid {os.getpid()}"
        )
        if settings.SETTINGS_MODULE:
            _note(console, _("settings: %s") % settings.SETTINGS_MODULE)
    if config.worker_start_method != "fresh":
        config = _fit_connection_pools(config)
    pool_class = FreshPool if config.worker_start_method == "fresh" else ProcessPool
    pool = pool_class(
        processes={each: each.workers(config) for each in WORKLOADS},
        threads=config.threads,
        loops=config.loop_workers,
        output_limit_bytes=config.output_limit_bytes,
        transact=run_in_transaction,
        max_runs=config.worker_max_runs,
        max_memory_mb=config.worker_max_memory_mb,
        relays_log=relay is not None,
    )
    preload(uses_redis=config.uses_redis)
    follow_rotations()
    # Start the workers before the node opens connections or starts threads, which would prevent
    # forking.
    close_backends()
    start_log = relay.start if relay else lambda: None
    _start_workers(pool, config, console, start_log, from_command_line=options.from_command_line)
    start_log()
    flush = relay.flush if relay else lambda: None
    watchdog = Watchdog(console, pool.wake, flush=flush, until_exit=options.owns_process)
    with watchdog, response_deadline():
        try:
            code = _run_loop(config, console, pool, watchdog, options)
        finally:
            pool.kill()
        close_backends()
    return code


@contextlib.contextmanager
def errors_reported(role: Role) -> Iterator[None]:
    """Pass the error that ends the node to its parent, which may have to send an alert."""
    try:
        yield
    except BaseException as error:
        text = str(error)
        if not isinstance(error, CommandError | SystemExit):
            text = f"{type(error).__name__}: {text}"
        # In a hot restart, mask the secrets here. The old node stores the error, but does not know
        # the secrets that are new in this release.
        if role.restart_id:
            text = alert_sender.hide_secrets(get_valid_config(), text)
        if not text.isdigit():
            system.report_to_parent(role.link, error=text[:_MAX_ERROR_LENGTH])
        raise


def stop_sleeper(node_id: str) -> int:
    """Mark a sleeping node as stopped in the database, and return the exit code.

    The parent starts a process for this if ``runscheduler`` is stopped while its node sleeps.
    """
    try:
        with response_deadline():
            nodes.stop_sleeping(UUID(node_id))
    except (DatabaseError, InterfaceError) as error:
        logger.warning("cleanup_failed error=%s", error)
        return EXIT_DEPENDENCY_DOWN
    return 0


def create_console(
    stdout: OutputWrapper, options: NodeOptions, node_name: str, writer: Stream | None = None
) -> TextConsole | JsonConsole:
    stream = cast(TextIO, stdout)
    debug = options.verbosity >= 2
    quiet = options.is_quiet
    if options.log == "json":
        return JsonConsole(writer or stream, node_name=node_name, debug=debug, quiet=quiet)
    colour = wants_colour(stdout, force=options.force_color, never=options.no_color)
    is_ascii = stream.isatty() and not supports_utf8()
    encoding = "ascii" if is_ascii else getattr(stream, "encoding", None) or "utf-8"
    return TextConsole(
        writer or stream,
        time_zone=settings.TIME_ZONE,
        colour=colour,
        debug=debug,
        quiet=quiet,
        transliterate=lambda text: encodable(text, encoding),
    )


def _run_loop(
    config: Config,
    console: TextConsole | JsonConsole,
    pool: ProcessPool,
    watchdog: Watchdog,
    options: NodeOptions,
) -> int:
    try:
        limit_connections()
        parent = _listen_to_parent(config, options.role, pool.wake)
        if sleeper_id := options.role.sleeper_id:
            wait_for_database(UUID(sleeper_id), Clock(), log=console, on_poll=watchdog.reset)
            _require_migrations()
        else:
            _introduce(config, console, options)
        _store_task_options()
        _check_lock_database(console, config)
        _tune_gc()
        _use_persistent_connections()
        scheduler = _scheduler_class(config, options)(
            config=config,
            pool=pool,
            find_level=lambda name: get_level(name, config=config),
            log=console,
            clock=Clock(),
            parent=parent,
        )
        with code_watched(config, options, scheduler.report_code):
            return scheduler.run(watchdog, lambda: _report_ready(config, options))
    except (DatabaseError, InterfaceError) as error:
        # A database error gets here only at startup, for example on a read-only standby. Once the
        # loop runs, it handles its own errors.
        message = _("The node cannot start. %s") % describe_failure(error)
        raise CommandError(message, returncode=EXIT_DEPENDENCY_DOWN) from error


def _listen_to_parent(config: Config, role: Role, wake: Callable[[], None]) -> ParentLink | None:
    """Arrange for this node to drain when its parent process ends, if it has a parent.

    Under ``--hot-restart``, return the link through which the two exchange messages.
    """
    if role.link is None:
        return None
    if not role.parent_id:
        system.stop_with_parent(role.link)
        return None
    parent = ParentLink(
        parent_id=UUID(role.parent_id),
        started_at=role.parent_started_at,
        restart_id=role.restart_id,
        report=functools.partial(system.report_to_parent, role.link),
        hide_secrets=functools.partial(alert_sender.hide_secrets, config),
    )

    def receive(message: dict[str, Any]) -> None:
        parent.inbox.append(message)
        wake()

    system.stop_with_parent(role.link, receive)
    parent.report(project=alert_sender.describe_project(config))
    return parent


def _introduce(config: Config, console: TextConsole | JsonConsole, options: NodeOptions) -> None:
    """Print a new node's banner and warnings. Under ``--reload``, sync schedules first."""
    if options.reload:
        sync_after_migrate(using=db_alias(), verbosity=1, stdout=sys.stderr, actor="runscheduler")
    banner = JsonConsole(io.StringIO()) if options.is_quiet else console
    server = options.servers[0] if options.servers else ""
    print_banner(banner, config, get_backend(config), reloads=options.reload, server=server)
    if options.once and not config.trigger_interval_seconds:
        console("no_trigger_interval")
    if options.why_awake:
        console("stays_awake", reason=options.why_awake)


def _store_task_options() -> None:
    """Apply the options in TASKS, so that a restart is enough to change them."""
    try:
        store_task_schedules("runscheduler")
    except OperationalError as error:
        # A row is locked, or the database is down. The node can still run the schedules.
        logger.warning("task_options_not_stored error=%s", error)


def _scheduler_class(config: Config, options: NodeOptions) -> Callable[..., Scheduler]:
    if options.once:
        return functools.partial(OneShotScheduler, time_limit_seconds=options.time_limit)
    link = options.role.link
    if link is None or not options.sleeps:
        return Scheduler

    def report(sleep: Sleep) -> None:
        description = describe_sleep(sleep.node_id, sleep.seconds, sleep.pipe_path, Clock())
        system.report_sleep(link, description, sleep.pipe)
        _report_audiences(config, link)

    sleeper_id = UUID(options.role.sleeper_id) if options.role.sleeper_id else None
    return functools.partial(SleepingScheduler, sleeper_id=sleeper_id, on_sleep=report)


def _report_ready(config: Config, options: NodeOptions) -> None:
    # In a hot restart, do not report readiness yet. The parent then retires the old node, so
    # RestartRelay reports it only once the new node has swept and has workers.
    if options.role.restart_id is None:
        system.report_to_parent(options.role.link, ready=True)
    # Tell the parent whom to alert if a later node cannot start. A woken node skips the query for
    # that: it has a run to start, and the parent still has the recipients from before the sleep.
    if options.is_service and not options.role.sleeper_id:
        _report_audiences(config, options.role.link)


def _report_audiences(config: Config, link: int | None) -> None:
    """Send the parent the recipients to alert if the next node cannot start.

    If the database is unavailable, the parent keeps the previous list.
    """
    with contextlib.suppress(DatabaseError, InterfaceError):
        audiences = find_audiences(config.queues)
        system.report_to_parent(link, audiences=audiences)


def _tune_gc() -> None:
    """Exclude the loaded project from garbage collections, and make them less frequent.

    Handling a batch of runs creates tens of thousands of objects, which reference counting frees
    anyway. They would trigger full collections, each of which takes as long as the batch.
    """
    gc.freeze()
    gc.set_threshold(200_000, 20, 20)


def _fit_connection_pools(config: Config) -> Config:
    """Give a worker no more threads than Django's smallest connection pool has connections.

    A job keeps its connection until it ends, so a further one would fail with ``PoolTimeout``. The
    pool is not enlarged instead, because the server may allow no more connections.
    """
    sizes = connection_pool_sizes()
    threads = min([config.threads, *sizes])
    if threads == config.threads:
        return config
    logger.warning("threads_limited_by_pool alias=%s max_size=%d", sizes[threads], threads)
    processes = config.schedule_workers
    reserved = min(config.reserved_slots, processes * threads - 1)
    return dataclasses.replace(
        config, processes=processes, threads=threads, reserved_slots=reserved
    )


def _use_persistent_connections() -> None:
    """Set ``CONN_MAX_AGE`` to None, so that the loop does not reconnect in every iteration.

    Reconnecting would delay the runs that are due. A connection pool does not allow this setting,
    and does not need it.
    """
    if not connection.settings_dict["OPTIONS"].get("pool"):
        connection.settings_dict["CONN_MAX_AGE"] = None


def _start_workers(
    pool: ProcessPool,
    config: Config,
    console: TextConsole | JsonConsole,
    start_log: Callable[[], None],
    *,
    from_command_line: bool,
) -> None:
    """Start the workers and report anything that makes forking unsafe."""
    command = worker_command(from_command_line=from_command_line)
    try:
        method, hazards = start_workers(pool, config.worker_start_method, command, start_log)
    except PoolBroken as error:
        raise CommandError(str(error)) from error
    if isinstance(pool, FreshPool):
        return  # The banner reports this start method.
    if isinstance(console, JsonConsole):
        if method == "spawn":
            console("workers_spawned", reasons=hazards)
        elif hazards:
            console("threads_before_fork", threads=hazards)
    elif method == "spawn":
        reasons = ", ".join(hazards) or "WORKER_START_METHOD"
        _note(console, _("worker start method: spawn (%s)") % reasons)
    elif hazards:
        text = _("Workers are forked, so these may not work in jobs: %s.")
        _note(console, "! " + text % ", ".join(hazards))


def _check_lock_database(console: TextConsole | JsonConsole, config: Config) -> None:
    """Check that database locks work. A problem is fatal if an active schedule needs them.

    The built-in lock level "critical" uses database locks, but most projects never select it. The
    check is therefore skipped unless an active schedule uses such a level, or the settings
    configure database locks.
    """
    levels = [
        name
        for name, parts in config.levels.items()
        if "database" in parts and not level_problem(name, config)
    ]
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    used = sorted(set(active.filter(lock_level__in=levels).values_list("lock_level", flat=True)))
    is_configured = config.lock_database != db_alias() or any(
        "database" in parts for _name, parts in config.lock_levels
    )
    if not levels or not (used or is_configured):
        return
    try:
        problem = pooling_problem(config.lock_database)
    except LockUnavailable as error:
        message = _("cannot acquire a lock on database %(alias)r: %(cause)s.")
        problem = message % {"alias": config.lock_database, "cause": error.cause}
    if not problem:
        return
    text = _("Lock level %(levels)s: %(problem)s") % {
        "levels": ", ".join(map(repr, used or levels)),
        "problem": problem,
    }
    if used:
        raise CommandError(text, returncode=EXIT_DEPENDENCY_DOWN)
    if isinstance(console, JsonConsole):
        console("lock_database_refused", cause=problem, levels=levels)
    else:
        _note(console, f"! {text}")


def print_banner(
    console: TextConsole | JsonConsole,
    config: Config,
    backend: LockBackend,
    *,
    reloads: bool = False,
    server: str = "",
) -> None:
    """Print the startup banner. Raise CommandError if migrations are missing."""
    clock = Clock()
    try:
        before = clock.monotonic()
        connection.ensure_connection()
        connect_ms = (clock.monotonic() - before) * 1000
        _require_migrations()
        schedules = Schedule.objects.of(SCHEDULES)
        counts = {state: schedules.filter(state=state).count() for state in Schedule.State}
        advice = {
            each.code: ": ".join(filter(None, [each.subject, each.text]))
            + f". {each.consequence} {each.fix}"
            for each in check_alerting(config)
        }
    except (DatabaseError, InterfaceError) as error:
        raise CommandError(describe_failure(error), returncode=database_exit_code(error)) from error
    locks, problems = _describe_locks(backend), for_warning(lambda: find_problems(config.queues))
    problems.sort(key=lambda problem: not problem.is_fatal)
    findings = check_celery(config)
    celery = " · ".join(finding.text for finding in findings if finding.level == OK)
    warnings = [finding for finding in findings if finding.level != OK]
    stop_seconds = config.long_drain_seconds + server_stop_seconds(server)
    if isinstance(console, JsonConsole):
        console(
            "ready",
            settings=settings.SETTINGS_MODULE,
            database=connection.vendor,
            locks=locks,
            schedules=counts,
            queues=list(config.queues),
            **({"fresh": True} if config.worker_start_method == "fresh" else {}),
            **({"celery": celery} if celery else {}),
            **({"stop_seconds": stop_seconds} if server else {}),
        )
        for warning in warnings:
            console("celery_problem", code=warning.code, cause=f"{warning.text}. {warning.fix}")
        for code, text in advice.items():
            console("advice", code=code, cause=text)
        for problem in problems:
            console("schedule_problem", schedule=problem.subject, cause=str(problem))
        return
    version = ".".join(map(str, connection.get_database_version()))
    _note(
        console,
        f"{connection.display_name} {version} · {connect_ms:.0f} ms · " + _("locks: %s") % locks,
    )
    states = _("schedules: %(active)d active, %(paused)d paused, %(invalid)d invalid") % counts
    _note(console, f"{states} · {_describe_workers(config)} · {settings.TIME_ZONE}")
    if tasks := TASKS.jobs:
        _note(
            console, _("tasks: %d") % len(tasks) + " · " + _("up to %d at once") % config.task_slots
        )
    if config.queues:
        _note(console, _("queues: %s") % ", ".join(config.queues))
    if celery:
        _note(console, f"Celery: {celery}")
    for warning in warnings:
        _note(console, f"! Celery: {warning.text}. {warning.fix}")
    if connection.vendor == "sqlite":
        _note(console, "! " + _("SQLite: all nodes must run on the same host."))
    for text in advice.values():
        _note(console, f"! {text}")
    for problem in problems[:_MAX_INVALID_SHOWN]:
        _note(console, f"! {problem.subject}: {problem}")
    if len(problems) > _MAX_INVALID_SHOWN:
        _note(console, "! " + _("For the full list run: python manage.py schedulerctl doctor"))
    _print_schedules(console)
    if reloads:
        hint = _("Job output is stored with each run. Read it with: %s")
        _note(console, hint % "python manage.py schedulerctl tail")
    elif server:
        hint = _("Set a stop timeout of more than %g s, for the drain and then the server.")
        _note(console, hint % stop_seconds)
    hint = _("Press Ctrl-C to drain (up to %g s), or twice to stop immediately.")
    _note(console, hint % config.long_drain_seconds)


def _note(console: TextConsole, text: str) -> None:
    console.write_line(f"  {printable(text)}")


def _require_migrations() -> None:
    """Raise CommandError if migrations are missing."""
    if unapplied_migrations():
        raise CommandError(
            _("distcron has unapplied migrations. Run: python manage.py migrate")
            + database_option(),
            returncode=DEPENDENCY_DOWN,
        )


def _print_schedules(console: TextConsole) -> None:
    """Print the invalid schedules with their errors, and the next schedule to run."""
    invalid = Schedule.objects.here().filter(state=Schedule.State.INVALID).order_by("key")
    for schedule in invalid[:_MAX_INVALID_SHOWN]:
        _note(console, f"! {schedule.key}: {schedule.state_reason}")
    for finding in check_environment():
        mark = "" if finding.level == OK else "! "
        _note(console, f"{mark}{finding.text}" + (f". {finding.fix}" if finding.fix else ""))
    planned = Schedule.objects.here().filter(state=Schedule.State.ACTIVE, next_run_at__isnull=False)
    upcoming = planned.order_by("next_run_at").first()
    if upcoming is not None and upcoming.next_run_at is not None:
        at, now = upcoming.next_run_at, database_now()
        values = {
            "key": upcoming.key,
            "time": times.format_short_datetime(at, settings.TIME_ZONE, now),
            "distance": format_relative(at, now) if at > now else _("due now"),
        }
        _note(console, _("next: %(key)s, %(time)s (%(distance)s)") % values)


def _describe_workers(config: Config) -> str:
    if config.worker_start_method == "fresh":
        return _("a new process for each run, up to %d at once") % config.slots
    if config.threads == 1:
        return _("one process for each run, up to %d at once") % config.slots
    counts = {"processes": config.schedule_workers, "threads": config.threads}
    return _("processes: %(processes)d, threads per process: %(threads)d") % counts


def _describe_locks(backend: LockBackend) -> str:
    try:
        seconds = backend.ping()
    except LockUnavailable as error:
        return _("%(backend)s unavailable (%(cause)s), falling back to the database") % {
            "backend": backend.name,
            "cause": error.cause,
        }
    return f"{backend.name} {formats.number_format(seconds * 1000, 1)} ms"
