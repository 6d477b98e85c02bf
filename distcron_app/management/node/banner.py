"""The banner that a node prints when it starts."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from django.conf import settings
from django.core.management.base import CommandError
from django.db import DatabaseError, InterfaceError
from django.utils import formats
from django.utils.translation import gettext as _

from distcron_app.checks.doctor.celery import check_celery
from distcron_app.checks.doctor.environments import check_environment
from distcron_app.checks.doctor.notifications import check_alerting
from distcron_app.checks.doctor.shutdown import server_stop_seconds
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.error_kinds import describe_failure, unapplied_migrations
from distcron_app.database.instants import database_now
from distcron_app.db import connection, database_option
from distcron_app.errors import LockUnavailable
from distcron_app.formatting import format_relative
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.locks.base import LockBackend
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, database_exit_code
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import printable
from distcron_app.models import Schedule
from distcron_app.queries.findings import OK
from distcron_app.scheduler.logging.console import JsonConsole, TextConsole
from distcron_app.transfer.from_code.deploy_problems import DeployProblem, find_problems

logger = logging.getLogger("distcron.sync")

# The most invalid schedules that the banner lists. It also shows their total.
_MAX_INVALID_SHOWN = 5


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
        require_migrations()
        schedules = Schedule.objects.of(SCHEDULES)
        counts = {state: schedules.filter(state=state).count() for state in Schedule.State}
        advice = _find_advice(config)
    except (DatabaseError, InterfaceError) as error:
        raise CommandError(
            describe_failure(error),
            returncode=database_exit_code(error),
        ) from error
    locks, problems = _describe_locks(backend), _find_problems(config)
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
    console.write_line(
        f"  {connection.display_name} {_version()} · {connect_ms:.0f} ms · "
        + _("locks: %s") % locks
    )
    console.write_line(
        "  "
        + _("schedules: %(active)d active, %(paused)d paused, %(invalid)d invalid")
        % {state.value: count for state, count in counts.items()}
        + " · "
        + _describe_workers(config)
        + f" · {settings.TIME_ZONE}"
    )
    if tasks := registry.task_jobs():
        console.write_line("  " + _("tasks: %d") % len(tasks))
    if config.queues:
        console.write_line("  " + _("queues: %s") % ", ".join(config.queues))
    if celery:
        console.write_line(f"  Celery: {printable(celery)}")
    for warning in warnings:
        console.write_line("  ! Celery: " + printable(f"{warning.text}. {warning.fix}"))
    if connection.vendor == "sqlite":
        console.write_line("  ! " + _("SQLite: all nodes must run on the same host."))
    for text in advice.values():
        console.write_line("  ! " + printable(text))
    _print_problems(console, problems)
    _print_schedules(console)
    if reloads:
        hint = _("Job output is stored with each run. Read it with: %s")
        console.write_line("  " + hint % "python manage.py schedulerctl tail")
    elif server:
        hint = _("Set a stop timeout of more than %g s, for the drain and then the server.")
        console.write_line("  " + hint % stop_seconds)
    console.write_line(
        "  "
        + _("Press Ctrl-C to drain (up to %g s), or twice to stop immediately.")
        % config.long_drain_seconds
    )


def require_migrations() -> None:
    """Raise CommandError if migrations are missing."""
    if unapplied_migrations():
        raise CommandError(
            _("distcron has unapplied migrations. Run: python manage.py migrate")
            + database_option(),
            returncode=DEPENDENCY_DOWN,
        )


def _find_advice(config: Config) -> dict[str, str]:
    """Return advice for each default that a production site should change, keyed by a code."""
    advice = {}
    for finding in check_alerting(config):
        problem = ": ".join(filter(None, [finding.subject, finding.text]))
        advice[finding.code] = f"{problem}. {finding.consequence} {finding.fix}"
    return advice


def _find_problems(config: Config) -> list[DeployProblem]:
    """Return the mismatches between the schedules and this node's code, fatal ones first."""
    try:
        return sorted(find_problems(config.queues), key=lambda problem: not problem.is_fatal)
    except Exception:
        # Only log the error. The search runs the project's validators, which may raise anything,
        # and a mere warning must not keep a node from starting.
        logger.exception("deploy_check_failed")
        return []


def _print_problems(console: TextConsole, problems: Sequence[DeployProblem]) -> None:
    for problem in problems[:_MAX_INVALID_SHOWN]:
        console.write_line("  ! " + printable(f"{problem.subject}: {problem}"))
    if len(problems) > _MAX_INVALID_SHOWN:
        console.write_line(
            "  ! " + _("For the full list run: python manage.py schedulerctl doctor")
        )


def _print_schedules(console: TextConsole) -> None:
    """Print the invalid schedules with their errors, and the next schedule to run."""
    invalid = Schedule.objects.here().filter(state=Schedule.State.INVALID).order_by("key")
    for schedule in invalid[:_MAX_INVALID_SHOWN]:
        console.write_line(f"  ! {schedule.key}: {printable(schedule.state_reason)}")
    for finding in check_environment():
        mark = "" if finding.level == OK else "! "
        console.write_line(f"  {mark}{finding.text}" + (f". {finding.fix}" if finding.fix else ""))
    planned = Schedule.objects.here().filter(state=Schedule.State.ACTIVE, next_run_at__isnull=False)
    upcoming = planned.order_by("next_run_at").first()
    if upcoming is not None and upcoming.next_run_at is not None:
        at, now = upcoming.next_run_at, database_now()
        values = {
            "key": upcoming.key,
            "time": times.format_short_datetime(at, settings.TIME_ZONE, now),
            "distance": format_relative(at, now) if at > now else _("due now"),
        }
        console.write_line("  " + _("next: %(key)s, %(time)s (%(distance)s)") % values)


def _describe_workers(config: Config) -> str:
    if config.worker_start_method == "fresh":
        return _("a new process for each run, up to %d at once") % config.slots
    counts = {"processes": config.processes, "threads": config.threads}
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


def _version() -> str:
    return ".".join(str(part) for part in connection.get_database_version())
