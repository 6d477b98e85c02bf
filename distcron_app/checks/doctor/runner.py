"""Run all health checks, with Django's system checks, in the order in which they are displayed."""

import dataclasses
from collections.abc import Callable, Iterable, Iterator

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import DatabaseError, InterfaceError
from django.utils.translation import gettext as _

from distcron_app.checks.doctor.celery import check_celery
from distcron_app.checks.doctor.database import check_database, check_sessions
from distcron_app.checks.doctor.database_rules import DatabaseInfo, evaluate_connections
from distcron_app.checks.doctor.host import check_disk, check_open_files
from distcron_app.checks.doctor.imports import check_imports
from distcron_app.checks.doctor.nodes import (
    check_nodes,
    check_shared_locks,
    evaluate_clocks,
    take_growth_warnings,
)
from distcron_app.checks.doctor.notifications import check_alerting, check_notifications
from distcron_app.checks.doctor.redis import Progress, check_redis
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.checks.doctor.shutdown import check_killed_drains, check_long_jobs, check_shutdown
from distcron_app.checks.doctor.timing import check_trigger, evaluate_timing
from distcron_app.clock import Clock
from distcron_app.conf import Config, get_config
from distcron_app.conf import setting_errors as setting_problems
from distcron_app.conf.routes import admin_url
from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import SCHEDULES, TASKS, workload_of
from distcron_app.locks.wakeup import uses_postgresql
from distcron_app.models import Node
from distcron_app.notifications.events import has_recipients
from distcron_app.queries.cluster import node_warnings
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.findings import OK, PROBLEM, WARNING, Finding


def diagnose(
    *,
    latency_seconds: float | None = None,
    supervisor_conf: str = "",
    progress: Progress | None = None,
    deploy: bool = False,
) -> list[Finding]:
    """Return all findings. An unreachable database or Redis is a finding, not an exception.

    Blocks for about a second, plus up to 2 s or ``latency_seconds`` for each Redis. Raise OSError
    if ``supervisor_conf`` cannot be read. ``deploy`` adds the checks for a production site.
    """
    security = run_deployment_checks() if deploy else []
    if setting_problems():
        # All other checks need valid settings.
        return run_system_checks() + security
    config = get_config()
    clock = Clock()
    info, database = check_database()
    offset = _database_offset(clock) if info is not None else None
    redis = check_redis(
        config, database_offset=offset, latency_seconds=latency_seconds, progress=progress
    )
    tables = [] if info is None or offset is None else _check_tables(config, info, offset)
    return [
        *run_system_checks(),
        *database,
        *(check_sessions() if tables else ()),
        *redis,
        *(_run_or_warn("nodes", lambda: check_shared_locks(config, clock)) if tables else ()),
        *tables,
        *(
            _run_or_warn("notifications", lambda: check_alerting(config))
            if deploy and tables
            else ()
        ),
        *check_admin(),
        *check_celery(config),
        check_open_files(config),
        *check_disk(config),
        evaluate_timing(config),
        *check_shutdown(config, supervisor_conf),
        *security,
    ]


def _database_offset(clock: Clock) -> float | None:
    """Return how many seconds the database's clock is ahead of this host's."""
    before = clock.now()
    try:
        database_time = database_now()
    except DatabaseError, InterfaceError:
        return None
    after = clock.now()
    return (database_time - (before + (after - before) / 2)).total_seconds()


def _check_tables(config: Config, info: DatabaseInfo, offset: float) -> list[Finding]:
    areas = (check_schedules, check_notifications, check_trigger)
    return [
        *_run_or_warn("nodes", lambda: _check_live_nodes(config, info, round(offset * 1000))),
        *_run_or_warn("schedules", lambda: (each for check in areas for each in check(config))),
        *_run_or_warn("imports", check_imports),
    ]


def _all_slots(node: Node) -> int:
    """Return a node's slots, of which it has a set for each workload in its code."""
    workloads = {SCHEDULES, *map(workload_of, () if node.is_celery else node.jobs or ())}
    return sum(map(node.slots_for, workloads))


def _check_live_nodes(config: Config, info: DatabaseInfo, offset_ms: int) -> list[Finding]:
    members = read_membership()
    alive = members.live
    growth = take_growth_warnings(alive)
    slots = [node.busy_slots if node.retired_at else _all_slots(node) for node in alive]
    offsets = [(node.name, node.clock_offset_ms) for node in alive if not node.retired_at]
    has_alerts = bool(config.ping_url or has_recipients(config))
    is_listening = TASKS.is_used and uses_postgresql(config)
    return [
        *evaluate_connections(info, slots, extra=has_alerts + is_listening),
        *evaluate_clocks([(_("this host"), offset_ms), *offsets]),
        *check_nodes(config, members, vendor=info.vendor),
        *node_warnings.node_findings(members, node_warnings.OTHER_SETTINGS),
        *growth,
        *node_warnings.node_findings(members, node_warnings.PAUSED),
        *check_long_jobs(config, alive),
        *check_killed_drains(),
    ]


def _run_or_warn(area: str, check: Callable[[], Iterable[Finding]]) -> list[Finding]:
    """Return the findings of ``check``, or a warning if its tables cannot be read."""
    try:
        return list(check())
    except (DatabaseError, InterfaceError) as error:
        return [
            Finding.warning(
                f"{area}.readable",
                _("could not be read: %s") % str(error).strip().partition("\n")[0],
                consequence=_("These checks were skipped."),
                fix=_("Fix the database errors first."),
            )
        ]


def run_system_checks() -> list[Finding]:
    """Run distcron's system checks, without network access, and return them as findings."""
    return list(evaluate_messages(checks.run_checks(tags=["distcron"])))


def run_deployment_checks() -> list[Finding]:
    """Run Django's security and email checks, as ``check --deploy`` does.

    The email checks, which Django has since 6.1, are only advice, because jobs run without email.
    """
    messages = checks.run_checks(tags=["security"], include_deployment_checks=True)
    findings = list(evaluate_messages(messages, code="security.checks"))
    messages = checks.run_checks(tags=["mail"], include_deployment_checks=True)
    for finding in evaluate_messages(messages):
        if finding.level != OK:
            findings.append(dataclasses.replace(finding, level=WARNING, is_advice=True))
    return findings


def evaluate_messages(
    messages: Iterable[checks.CheckMessage], code: str = "settings.checks"
) -> Iterator[Finding]:
    """Yield a finding for each unsilenced warning or error, or a single passing one."""
    shown = [
        message
        for message in messages
        if message.level >= checks.WARNING and not message.is_silenced()
    ]
    if not shown:
        yield Finding.ok(code, _("system checks passed"))
    for message in shown:
        yield Finding(
            code=message.id or code,
            level=PROBLEM if message.level >= checks.ERROR else WARNING,
            text=str(message.msg),
            fix=str(message.hint or ""),
        )


def check_admin() -> Iterator[Finding]:
    """Warn if the project uses the admin, but no site in its URLconf has any of the models."""
    has_admin = apps.is_installed("django.contrib.admin") and hasattr(settings, "ROOT_URLCONF")
    if has_admin and not admin_url("app_list", "distcron"):
        yield Finding.warning(
            "admin.registered",
            _("no admin site in the URLconf has distcron's pages"),
            consequence=_("Schedules cannot be added or edited in the browser."),
            fix=_("Call distcron_app.admin.register(site) before you use site.urls."),
        )
