"""The sync and the warnings at the end of ``migrate``."""

import contextlib
import sys
from typing import Any, TextIO

from django.db import connections, router
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.database.connection import database_option, db_alias, is_separate
from distcron_app.database.error_kinds import unapplied_migrations
from distcron_app.locks import wakeup, wakeup_pipes
from distcron_app.models import Node, Schedule, wakeups
from distcron_app.transfer.from_code.deploy_problems import (
    code_problems,
    for_warning,
    jobs_missing_after_deploy,
)
from distcron_app.transfer.sync.synchronizer import sync
from distcron_app.transfer.task_schedules import store_task_schedules

# The name recorded in the audit log and on pauses.
_ACTOR = "migrate"
# The number of keys that are listed for each kind of change, at the default verbosity.
_MAX_KEYS = 20


def sync_after_migrate(
    *,
    using: str,
    verbosity: int,
    stdout: TextIO | None = None,
    actor: str = _ACTOR,
    **options: Any,
) -> None:
    """Sync if all migrations are applied, and warn about schedules that will not run.

    ``flush`` also sends ``post_migrate``, so a flushed database gets its schedules back.
    """
    syncs, is_migrate = get_config().sync_on_migrate, "plan" in options
    if is_migrate and verbosity >= 1 and is_separate() and using != db_alias():
        reminder = _(
            "distcron's tables are in another database. Also run: python manage.py migrate"
        )
        (stdout or sys.stdout).write(f"  {reminder}{database_option()}\n")
    if is_migrate:
        # Wake this host's nodes, because data migrations send no wake-up messages, and the code may
        # be new.
        wakeup_pipes.wake_host()
    if not (syncs or is_migrate) or router.db_for_write(Schedule) != using:
        return
    # After a migration to an older state, columns or tables may be missing.
    tables = connections[using].introspection.table_names()
    if Schedule._meta.db_table not in tables or unapplied_migrations():
        return
    warnings: list[str] = []
    has_changes = bool(options.get("plan"))
    if syncs:
        # Send no wake-up messages if there are no nodes, as in a new or test database. This avoids
        # loading redis-py and connecting to Redis.
        muted = contextlib.nullcontext() if Node.objects.exists() else wakeup.muted()
        with muted, wakeups.reported_by_caller() as changes:
            report = sync(actor)
            store_task_schedules(actor)
        has_changes |= changes.has_committed
        if verbosity >= 1 and report.has("created", "changed", "returned", "left"):
            message = _("Schedules in code: %s.") % report.in_words()
            changed = report.list_changes(_MAX_KEYS if verbosity == 1 else None)
            for line in (message, *(f"  {each}" for each in changed), *map(str, report.links)):
                # Replace the arrow with ASCII, because ``migrate`` must not fail on a stream that
                # cannot encode it.
                (stdout or sys.stdout).write(f"  {line.replace('→', '->')}\n")
        warnings += report.problems + report.warnings
    if is_migrate:
        # If sync is off, warn where the stored schedules differ from their definitions in code.
        # Skip that at verbosity 0, which the test runner uses to migrate its empty database.
        warnings += _deploy_warnings(compares=not syncs and verbosity >= 1)
    if has_changes and (until := wakeups.read_delay()):
        local = until.astimezone(timezone.get_current_timezone())
        warnings.append(f"{wakeups.OUT_OF_REACH} {local:%Y-%m-%d %H:%M:%S %Z}")
    for warning in warnings:
        sys.stderr.write(f"warning: {warning}\n")


def _deploy_warnings(*, compares: bool) -> list[str]:
    problems = for_warning(
        lambda: jobs_missing_after_deploy() + (code_problems() if compares else [])
    )
    message = _("Schedule %(key)s: %(problem)s")
    return [message % {"key": problem.subject, "problem": problem} for problem in problems]
