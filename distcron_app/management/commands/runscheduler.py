"""Run one scheduler node until it receives a stop signal or, with --once, has nothing to do."""

import argparse
import atexit
import contextlib
import functools
import io
import signal
import sys
from collections.abc import Iterator
from typing import Any, TextIO, cast

from django.core.management.base import BaseCommand, CommandError, CommandParser, OutputWrapper
from django.utils.translation import gettext as _

from distcron_app.conf import Config, clean_queues, consistency_errors, get_config
from distcron_app.conf.config import get_valid_config
from distcron_app.errors import ConfigurationError
from distcron_app.jobs.checks import definitions_tolerated
from distcron_app.platforms import IS_POSIX, native, signals_named
from distcron_app.platforms.stop_signals import exit_on_stop_signals
from distcron_app.scheduler.logging.log_relay import LogRelay
from distcron_app.workers.spawning import import_urlconf, run_if_worker
from distcron_app.workers.worker_signals import do_nothing

# These imports are lazy, because a spawned worker also imports this module and needs none of them.
lazy from distcron_app.management.cli import arguments
lazy from distcron_app.management.node import assembly, node_options
lazy from distcron_app.management.node.node_options import NodeOptions
lazy from distcron_app.management.parent import alert_sender, launch, lifeline, sources

EXIT_USAGE = 2

EXAMPLES = """
  python manage.py runscheduler
  python manage.py runscheduler --hot-restart
  python manage.py runscheduler --fresh
  python manage.py runscheduler --processes 8 --task-processes 4 --log json
  python manage.py runscheduler --queues default,reports
  python manage.py runscheduler --sleep --with "gunicorn mysite.wsgi"
  python manage.py runscheduler --reload --with "python manage.py runserver"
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
        """Run as a node, unless this process was started for another purpose.

        Spawned workers and the parent's helper processes are started with the same command line.
        Environment variables tell them their role.
        """
        run_if_worker()
        if self._role.is_probe:
            return
        if self._role.sends_alert:
            raise SystemExit(alert_sender.send_from_project())
        if self._role.stopped_id:
            raise SystemExit(assembly.stop_sleeper(self._role.stopped_id))
        native.use_utf8_output()
        self._from_command_line = True
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        # Set these here and not in create_parser(), which django-configurations replaces with a
        # version that takes no keyword arguments.
        parser.epilog = _epilog()
        parser.formatter_class = argparse.RawDescriptionHelpFormatter
        parser.description = _(
            "Start a scheduler node, which claims due runs and executes their jobs."
        )
        parser.add_argument(
            "--hot-restart",
            action="store_true",
            help=_("on SIGHUP or schedulerctl restart, load new code and let running jobs finish"),
        )
        parser.add_argument(
            "--fresh",
            action="store_true",
            help=_("start a new process for each run, and keep no idle workers"),
        )
        parser.add_argument(
            "--sleep",
            action="store_true",
            help=_("for one host: exit between runs, and leave a small process that waits"),
        )
        count = arguments.integer_between(1, 256)
        parser.add_argument(
            "--processes",
            type=count,
            help=_("maximum number of worker processes for schedules, and by default for tasks"),
        )
        parser.add_argument(
            "--task-processes", type=count, help=_("maximum number of worker processes for tasks")
        )
        parser.add_argument(
            "--threads",
            type=count,
            help=_("runs at once in each process, if all jobs are thread-safe (default: 1)"),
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
            type=arguments.duration,
            help=_(
                "how long to wait for running jobs at shutdown "
                "(default: 59 minutes, or 25 s for runs that may be repeated)"
            ),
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
            "--with",
            action="append",
            dest="servers",
            metavar="COMMAND",
            help=_("also run this web server, without a shell, and exit with its code if it exits"),
        )
        parser.add_argument(
            "--once",
            action="store_true",
            help=_("run what is due, do the housekeeping and exit; add -v 0 to log only problems"),
        )
        parser.add_argument(
            "--time-limit",
            type=arguments.seconds,
            metavar="DURATION",
            help=_("with --once: drain after this time, even if more runs are due"),
        )

    def execute(self, *args: Any, **parsed: Any) -> str | None:
        exit_on_stop_signals(only_if_discarded=not self._owns_process)
        options = self._read_options(parsed)
        if options.conflict:
            raise CommandError(options.conflict, returncode=EXIT_USAGE)
        if options.sleep:
            # --sleep implies --fresh, and may not be possible here. Store the resulting values in
            # the parsed options, because a subclass may read them in handle().
            parsed.update(fresh=True, sleep=options.sleeps, stays_awake=options.why_awake)
        if options.is_parent:
            # This process is the parent, which only supervises the node, so it skips the system
            # checks. The node runs them, and is restarted until they pass.
            return super().execute(*args, **(parsed | {"skip_checks": True}))
        if options.is_service:
            # This node runs under a parent process, and ignores SIGHUP. The signal is meant for the
            # parent and the web server, but may be sent to every process of the service.
            for signum in signals_named("SIGHUP"):
                signal.signal(signum, do_nothing)
        self._is_quiet = options.is_repeated
        with contextlib.ExitStack() as stack:
            if IS_POSIX and self._writes_to_standard_streams(parsed):
                stack.enter_context(self._relayed_log(options))
            stack.enter_context(assembly.errors_reported(options.role))
            return super().execute(*args, **parsed)

    def check(self, *args: Any, **options: Any) -> None:
        """Run the system checks. An invalid schedule defined in code is only a warning."""
        if self._role.sleeper_id:
            import_urlconf()
            # A woken node runs only distcron's checks, which are cheap. It cannot skip them,
            # because the settings may have changed during the sleep.
            options["tags"] = ["distcron"]
        stderr = self.stderr
        if self._is_quiet:
            # Discard the warnings, which would repeat on every trigger or wake-up. Errors are still
            # raised.
            self.stderr = OutputWrapper(io.StringIO())
        try:
            with definitions_tolerated():
                super().check(*args, **options)
        finally:
            self.stderr = stderr

    def handle(self, *args: Any, **parsed: Any) -> None:
        # Read the options again, because a subclass may have changed them since execute().
        options = self._read_options(parsed)
        if options.is_parent:
            raise SystemExit(self._run_parent(options))
        config = _config(options)
        console = (
            self._log
            if self._relay
            else assembly.create_console(self.stdout, options, config.label)
        )
        if code := assembly.run(config, console, self._relay, options):
            raise SystemExit(code)

    @functools.cached_property
    def _role(self) -> lifeline.Role:
        return lifeline.take_role()

    def _read_options(self, parsed: dict[str, Any]) -> NodeOptions:
        return node_options.NodeOptions.read(
            parsed,
            role=self._role,
            from_command_line=self._from_command_line,
            owns_process=self._owns_process,
        )

    def _run_parent(self, options: NodeOptions) -> int:
        watch = functools.partial(sources.SourceWatcher, lambda text: self.stderr.write(text, str))
        if not options.is_service:
            if not self._from_command_line:
                message = _("--reload only works from the command line.")
                raise CommandError(message, returncode=EXIT_USAGE)
            return launch.run_reloader(watch())
        if not self._owns_process:
            message = _("--with only works from the command line.")
            raise CommandError(message, returncode=EXIT_USAGE)
        try:
            server = launch.parse_server(options.servers) if options.servers else None
            if server and not options.reload:
                launch.refuse_implicit_debug(server)
        except ValueError as error:
            raise CommandError(f"--with: {error}", returncode=EXIT_USAGE) from error
        # Refuse invalid command-line options here, but ignore invalid settings. Those should stop
        # only the node, not the parent and the web server.
        with contextlib.suppress(ConfigurationError):
            _config(options)
        config = options.override(get_valid_config())
        return launch.run_site(server, config, watch() if options.reload else None, options)

    @property
    def _owns_process(self) -> bool:
        """Return whether this process was started only to run this command.

        That is not so in a script, which may have other work to do after the command.
        """
        return self._from_command_line and "runscheduler" in sys.orig_argv

    def _writes_to_standard_streams(self, parsed: dict[str, Any]) -> bool:
        stdout, stderr = parsed.get("stdout") or self.stdout, parsed.get("stderr") or self.stderr
        with contextlib.suppress(AttributeError, OSError, ValueError):
            return (stdout.fileno(), stderr.fileno()) == (1, 2)
        return False

    @contextlib.contextmanager
    def _relayed_log(self, options: NodeOptions) -> Iterator[None]:
        """Route standard output and error through a ``LogRelay`` during the block.

        This covers the system checks, and also an error that ends the command.
        """
        stderr = self.stderr
        self._relay = relay = LogRelay(as_json=options.log == "json")
        self._log = assembly.create_console(self.stdout, options, options.name or "", relay.events)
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


def _config(options: NodeOptions) -> Config:
    config = options.override(get_config())
    for error in consistency_errors(config):
        # Check again with the flags applied, which may conflict with settings that are valid for
        # other nodes.
        raise CommandError(str(error), returncode=EXIT_USAGE)
    return config
