"""Run one scheduler node until it receives a stop signal or, with --once, has nothing to do."""

from __future__ import annotations

import argparse
import atexit
import contextlib
import dataclasses
import functools
import gc
import io
import os
import platform
import sys
from collections.abc import Callable, Iterator
from typing import Any, TextIO, cast

import django
from django.conf import settings
from django.core.management.base import BaseCommand, CommandError, CommandParser, OutputWrapper
from django.db import (
    DEFAULT_DB_ALIAS,
    DatabaseError,
    InterfaceError,
    connection,
)
from django.utils.translation import gettext as _

import distcron_app
from distcron_app.clock import Clock
from distcron_app.conf import Config, clean_queues, consistency_errors, get_config
from distcron_app.conf.platforms import IS_POSIX
from distcron_app.database.deadline import response_deadline
from distcron_app.database.failures import describe_failure
from distcron_app.database.limits import limit_connections
from distcron_app.early_signals import exit_on_stop_signals
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.jobs.checks import definitions_tolerated
from distcron_app.lazy import preload
from distcron_app.locks import (
    close_backends,
    get_backend,
    get_level,
    level_problem,
    pooling_problem,
)
from distcron_app.management.cli import reloader
from distcron_app.management.cli.arguments import duration, seconds
from distcron_app.management.cli.banner import print_banner
from distcron_app.management.cli.console import supports_utf8, wants_colour
from distcron_app.management.cli.width import encodable
from distcron_app.models import Schedule
from distcron_app.scheduler.liveness.watchdog import EXIT_DEPENDENCY_DOWN, Watchdog
from distcron_app.scheduler.logging.console import JsonConsole, Stream, TextConsole
from distcron_app.scheduler.logging.log_files import follow_rotations
from distcron_app.scheduler.logging.log_relay import LogRelay
from distcron_app.scheduler.loop import Scheduler
from distcron_app.scheduler.once import OneShotScheduler
from distcron_app.scheduler.transactional import run_in_transaction
from distcron_app.scheduler.workers import PoolBroken, ProcessPool
from distcron_app.scheduler.workers.spawning import run_if_worker, worker_command
from distcron_app.scheduler.workers.startup import start_workers

EXIT_USAGE = 2

EXAMPLES = """
  python manage.py runscheduler
  python manage.py runscheduler --processes 4 --threads 8 --log json
  python manage.py runscheduler --queues default,reports
  python manage.py runscheduler --reload
  python manage.py runscheduler --once --time-limit 4m
"""


class Command(BaseCommand):
    """Start the worker processes, then claim and execute due runs."""

    help = "Start a scheduler node, which claims due runs and executes their jobs."
    requires_system_checks = "__all__"
    _from_command_line = False
    _is_quiet = False
    _relay: LogRelay | None = None

    def run_from_argv(self, argv: list[str]) -> None:
        """Start a node, or a worker: spawned workers repeat their node's command line."""
        run_if_worker()
        self._from_command_line = True
        super().run_from_argv(argv)

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        return super().create_parser(
            prog_name,
            subcommand,
            epilog=_epilog(),
            formatter_class=argparse.RawDescriptionHelpFormatter,
            **kwargs,
        )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.description = _(
            "Start a scheduler node, which claims due runs and executes their jobs."
        )
        parser.add_argument("--processes", type=_count, help=_("number of worker processes"))
        parser.add_argument(
            "--threads", type=_count, help=_("number of threads per worker process")
        )
        parser.add_argument(
            "--queues",
            type=_queues,
            metavar="NAME,NAME",
            help=_("queues to serve (default: all)"),
        )
        parser.add_argument("--name", help=_("display name of this node (default: the host name)"))
        parser.add_argument(
            "--drain-seconds",
            type=duration,
            help=_("how long to wait for running jobs at shutdown"),
        )
        parser.add_argument(
            "--log",
            choices=["text", "json"],
            default="text",
            help=_("log format (default: text); add -v 2 for debug events"),
        )
        parser.add_argument(
            "--reload",
            action="store_true",
            help=_("for development: restart and sync schedules when Python files change"),
        )
        parser.add_argument(
            "--once",
            action="store_true",
            help=_("run what is due, do the housekeeping and exit; add -v 0 to log only problems"),
        )
        parser.add_argument(
            "--time-limit",
            type=seconds,
            metavar="DURATION",
            help=_("with --once: drain after this time, even if more runs are due"),
        )

    def execute(self, *args: Any, **options: Any) -> str | None:
        exit_on_stop_signals(only_if_discarded=not self._owns_process)
        # A continuous node logs its events at every verbosity.
        self._is_quiet = bool(options.get("once")) and options.get("verbosity") == 0
        if options.get("once") and options.get("reload"):
            message = _("--once and --reload cannot be used together.")
            raise CommandError(message, returncode=EXIT_USAGE)
        if options.get("time_limit") and not options.get("once"):
            raise CommandError(_("--time-limit requires --once."), returncode=EXIT_USAGE)
        if options.get("reload") and not reloader.is_child():
            # The node runs them, and is restarted once they are fixed.
            options["skip_checks"] = True
        elif IS_POSIX and self._writes_to_standard_streams(options):
            with self._relayed_log(options):
                return super().execute(*args, **options)
        return super().execute(*args, **options)

    def check(self, *args: Any, **options: Any) -> None:
        """Run the system checks. An invalid schedule defined in code is only a warning."""
        stderr = self.stderr
        if self._is_quiet:
            # Cron would mail the same warnings after every trigger. Errors are raised.
            self.stderr = OutputWrapper(io.StringIO())
        try:
            with definitions_tolerated():
                super().check(*args, **options)
        finally:
            self.stderr = stderr

    def handle(self, *args: Any, **options: Any) -> None:
        if not IS_POSIX:
            message = _("%s is not supported on Windows. Use Linux, macOS or WSL.")
            raise CommandError(message % "runscheduler")
        if options.get("reload") and not reloader.is_child():
            if not self._from_command_line:
                message = _("--reload only works from the command line.")
                raise CommandError(message, returncode=EXIT_USAGE)
            raise SystemExit(reloader.Reloader(lambda text: self.stderr.write(text, str)).run())
        config = _config(options)
        console = self._log if self._relay else self._console(options, config.label)
        if isinstance(console, JsonConsole):
            console.node_name = config.label
        else:
            console.write_line(
                f"distcron {distcron_app.__version__} · Django {django.get_version()} · "
                f"Python {platform.python_version()} · {config.label}, pid {os.getpid()}"
            )
        pool = ProcessPool(
            processes=config.processes,
            threads=config.threads,
            output_limit_bytes=config.output_limit_bytes,
            transact=run_in_transaction,
            max_runs=config.worker_max_runs,
            max_memory_mb=config.worker_max_memory_mb,
            relays_log=self._relay is not None,
        )
        preload()
        follow_rotations()
        # Before the node opens connections or starts threads, which would prevent forking.
        close_backends()
        start_log = self._relay.start if self._relay else lambda: None
        _start_workers(pool, config, console, start_log, from_command_line=self._from_command_line)
        start_log()
        flush = self._relay.flush if self._relay else lambda: None
        watchdog = Watchdog(console, pool.wake, flush=flush, until_exit=self._owns_process)
        with watchdog, response_deadline():
            try:
                code = self._run_node(config, console, pool, watchdog, options)
            finally:
                pool.kill()
            close_backends()
        if code:
            raise SystemExit(code)

    @property
    def _owns_process(self) -> bool:
        """Return False in a script, which may have other work to do after the command."""
        return self._from_command_line and "runscheduler" in sys.orig_argv

    def _writes_to_standard_streams(self, options: dict[str, Any]) -> bool:
        stdout, stderr = options.get("stdout") or self.stdout, options.get("stderr") or self.stderr
        with contextlib.suppress(AttributeError, OSError, ValueError):
            return (stdout.fileno(), stderr.fileno()) == (1, 2)
        return False

    @contextlib.contextmanager
    def _relayed_log(self, options: dict[str, Any]) -> Iterator[None]:
        """Relay all output from the system checks on, including an error that ends the command."""
        stderr = self.stderr
        self._relay = relay = LogRelay(as_json=options["log"] == "json")
        self._log = self._console(options, options["name"] or "", relay.events)
        relay.install(self._log.format)
        self.stderr = OutputWrapper(cast(TextIO, relay.stderr))
        try:
            yield
        finally:
            relay.start()
            if self._owns_process:
                atexit.register(relay.close, is_exiting=True)
            else:
                relay.close(is_exiting=False)
                self.stderr, self._relay = stderr, None

    def _run_node(
        self,
        config: Config,
        console: TextConsole | JsonConsole,
        pool: ProcessPool,
        watchdog: Watchdog,
        options: dict[str, Any],
    ) -> int:
        create: Callable[..., Scheduler] = Scheduler
        if options.get("once"):
            limit = options.get("time_limit")
            create = functools.partial(OneShotScheduler, time_limit_seconds=limit)
        try:
            limit_connections()
            if reloader.is_child():
                reloader.prepare_node()
            banner = JsonConsole(io.StringIO()) if self._is_quiet else console
            print_banner(banner, config, get_backend(config))
            if options.get("once") and not config.trigger_interval_seconds:
                console("no_trigger_interval")
            _check_lock_database(console, config)
            _tune_gc()
            _use_persistent_connections()
            return create(
                config=config,
                pool=pool,
                find_level=lambda name: get_level(name, config=config),
                log=console,
                clock=Clock(),
            ).run(watchdog)
        except (DatabaseError, InterfaceError) as error:
            # Only at startup, as on a read-only standby: the loop handles its own errors.
            message = _("The node cannot start. %s") % describe_failure(error)
            raise CommandError(message, returncode=EXIT_DEPENDENCY_DOWN) from error

    def _console(
        self, options: dict[str, Any], node_name: str, writer: Stream | None = None
    ) -> TextConsole | JsonConsole:
        stream = cast(TextIO, self.stdout)
        debug = options["verbosity"] >= 2
        quiet = self._is_quiet
        if options["log"] == "json":
            return JsonConsole(writer or stream, node_name=node_name, debug=debug, quiet=quiet)
        colour = wants_colour(self.stdout, force=options["force_color"], never=options["no_color"])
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


def _tune_gc() -> None:
    """Exclude the loaded project from garbage collections, and make them less frequent.

    A batch creates tens of thousands of objects that reference counting frees, and each full
    collection would take as long as the batch.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(200_000, 20, 20)


def _use_persistent_connections() -> None:
    """Keep the loop from reconnecting in every iteration, just when runs are due.

    A connection pool does not allow this setting, and does not need it.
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
    if isinstance(console, JsonConsole):
        if method == "spawn":
            console("workers_spawned", reasons=hazards)
        elif hazards:
            console("threads_before_fork", threads=hazards)
    elif method == "spawn":
        reasons = ", ".join(hazards) or "WORKER_START_METHOD"
        console.write_line("  " + _("worker start method: spawn (%s)") % reasons)
    elif hazards:
        text = _("Workers are forked, so these may not work in jobs: %s.")
        console.write_line("  ! " + text % ", ".join(hazards))


def _check_lock_database(console: TextConsole | JsonConsole, config: Config) -> None:
    """Check that database locks work. A problem is fatal if an active schedule needs them.

    The level "critical" always exists, so nothing is checked until it is used or configured.
    """
    levels = [
        name
        for name, parts in config.levels.items()
        if "database" in parts and not level_problem(name, config)
    ]
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    used = sorted(set(active.filter(lock_level__in=levels).values_list("lock_level", flat=True)))
    if not levels or not (used or _configures_database_locks(config)):
        return
    problem = _lock_database_problem(config.lock_database)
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
        console.write_line(f"  ! {text}")


def _configures_database_locks(config: Config) -> bool:
    has_custom_level = any("database" in parts for _name, parts in config.lock_levels)
    return has_custom_level or config.lock_database != DEFAULT_DB_ALIAS


def _lock_database_problem(alias: str) -> str:
    try:
        return pooling_problem(alias)
    except LockUnavailable as error:
        return _("cannot acquire a lock on database %(alias)r: %(cause)s.") % {
            "alias": alias,
            "cause": error.cause,
        }


def _count(text: str) -> int:
    value = int(text)
    if not 1 <= value <= 256:
        message = _("must be between %(low)d and %(high)d, got %(text)r")
        raise argparse.ArgumentTypeError(message % {"text": value, "low": 1, "high": 256})
    return value


def _queues(text: str) -> tuple[str, ...]:
    names = [name.strip() for name in text.split(",") if name.strip()]
    if not names:
        raise argparse.ArgumentTypeError(
            _("specify at least one queue, or omit the option to serve all queues")
        )
    try:
        return clean_queues(names)
    except ConfigurationError as error:
        raise argparse.ArgumentTypeError(f"{error.problem} {error.fix}") from None


def _epilog() -> str:
    signals = _(
        "signals:\n"
        "  SIGTERM, SIGINT  drain: claim no new runs and wait for running jobs\n"
        "  a second one     stop immediately\n"
        "  SIGUSR1          log the node's status\n"
        "\n"
        "exit codes:\n"
        "  0    drained\n"
        "  1    node failure\n"
        "  2    invalid arguments\n"
        "  3    jobs were killed at the end of the drain period\n"
        "  6    at startup, the database was unreachable, not migrated or lacked required locks\n"
        "  130  stopped immediately"
    )
    return f"{_('examples:')}{EXAMPLES}\n{signals}"


def _config(options: dict[str, Any]) -> Config:
    overrides = {
        "processes": options["processes"],
        "threads": options["threads"],
        "node_name": options["name"],
        "drain_seconds": options["drain_seconds"],
        "queues": options["queues"],
    }
    if options.get("reload") and options["drain_seconds"] is None:
        overrides["drain_seconds"] = reloader.DRAIN_SECONDS
    config = dataclasses.replace(
        get_config(), **{key: value for key, value in overrides.items() if value is not None}
    )
    for error in consistency_errors(config):
        # This node's options may conflict with settings that are valid for other nodes.
        raise CommandError(str(error), returncode=EXIT_USAGE)
    return config
