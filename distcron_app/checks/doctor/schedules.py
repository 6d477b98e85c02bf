"""Health checks for schedules, their calendars, their code and their recent runs."""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta

from django.db.models import Count, QuerySet
from django.utils.translation import gettext as _

from distcron_app.checks.doctor.environments import check_environment, check_stranded_tasks
from distcron_app.conf import Config
from distcron_app.database.bulk import inline_ids
from distcron_app.database.connection import is_separate
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.errors import LockUnavailable
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle import schedules_kept_forever
from distcron_app.lifecycle.history.one_offs import finished_one_offs
from distcron_app.locks.database import pooling_problem
from distcron_app.locks.levels import level_problem
from distcron_app.models import Calendar, Incident, Maintenance, Run, RunQuerySet, Schedule
from distcron_app.queries.cluster import node_warnings
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.findings import PROBLEM, WARNING, Finding
from distcron_app.queries.history.statistics import RECENT_PERIOD
from distcron_app.queries.monitoring.health import failing_runs, task_ids
from distcron_app.queries.monitoring.stalls import Verdicts, classify_schedules
from distcron_app.queries.scheduling.duplicates import all_duplicates
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.transfer.from_code.deploy_problems import find_problems, sync_advice

# At most this many schedules with unlimited retention are checked, as each costs an index scan.
_MAX_RETENTION_CHECKS = 200
_MAX_LISTED = 5  # The findings listed per code; the rest are only counted.
# The search for lost runs covers only this many of the latest runs, to bound its cost.
_RECENT_RUNS = 500_000
_MAX_CELERY_WAIT = timedelta(minutes=5)
_MANY_RUNS = 100_000  # Warn about a schedule that has more runs than this and no retention limit.
_MANY_ONE_OFFS = 1000
_DEPLOYMENT_CODES = {
    "job": "schedules.job",
    "definition": "schedules.definition",
    "sync": "schedules.sync",
}


def check_schedules(config: Config) -> list[Finding]:
    """Check all schedules, and the runs of the last 24 hours."""
    by_level = dict[str, list[str]]()
    live = Schedule.objects.here().exclude(state=Schedule.State.EXHAUSTED).order_by("key")
    for key, level in live.values_list("key", "lock_level"):
        by_level.setdefault(level, []).append(key)
    invalid = live.filter(state=Schedule.State.INVALID)
    fixes = {row.key: _fix_in_code(row) for row in invalid[:_MAX_LISTED] if row.is_in_code}
    fixes |= {
        row.key: _("Fix its options on @task or in the TASKS setting.") for row in invalid.of(TASKS)
    }
    problems = {
        level: level_problem(level, config) or _session_problem(level, config) for level in by_level
    }
    members = read_membership()
    verdicts = classify_schedules(members, config)
    overdue = Schedule.objects.filter(pk__in=inline_ids(verdicts.ids(Incident.Problem.OVERDUE)))
    overdue_keys = list(overdue.order_by("next_run_at").values_list("key", flat=True))
    findings = [
        *evaluate_invalid(list(invalid.values_list("key", "state_reason")), fixes),
        *([_maintenance(members.maintenance)] if members.maintenance else []),
        *evaluate_overdue(overdue_keys, config.allowed_delay_seconds()),
        *_blocked(verdicts),
        *_failing(),
        *node_warnings.node_findings(members, node_warnings.UNSERVED_QUEUE),
        *evaluate_levels([(by_level[level], text) for level, text in problems.items() if text]),
        *_transactional(live),
        *evaluate_lost(_lost_names(Run.objects.of(SCHEDULES))),
        *_lost_tasks(),
        *check_stranded_tasks(members),
        *_waiting_in_celery(),
        *_growing_history(),
        *_piled_up_one_offs(config),
        *_expiring_calendars(),
    ]
    # Avoid duplicates: schedules that are blocked because they are not synced were reported above.
    reported = {("schedules.sync", key) for key in verdicts.unsynced_keys}
    others = [each for each in _check_deployed_code() if (each.code, each.subject) not in reported]
    others += [*check_environment(), *_duplicates()]
    if findings or any(finding.level == PROBLEM for finding in others):
        return findings + others
    text = _("%d in total, none invalid or overdue") % live.of(SCHEDULES).count()
    return [Finding.ok("schedules.state", text), *others]


def _fix_in_code(schedule: Schedule) -> str:
    if schedule.job not in registry.names():
        return sync_advice()
    if schedule.overridden:
        return ""
    return _("Restart any nodes that run old code, or fix the definition in code and sync.")


def _maintenance(mode: Maintenance) -> Finding:
    return Finding.advice(
        "schedules.maintenance",
        _("maintenance mode is on: “%s”") % mode.reason,
        consequence=_("No runs start until it ends."),
        fix=_("To end it, run: python manage.py schedulerctl maintenance off --force"),
    )


def _blocked(verdicts: Verdicts) -> Iterator[Finding]:
    ids, unsynced = verdicts.ids(Incident.Problem.BLOCKED), verdicts.unsynced
    for schedule in verdicts.schedules(ids[:_MAX_LISTED]):
        stall = verdicts.stalls[schedule.pk]
        consequence = _("The schedule is not running.")
        fix = _("For details run: python manage.py schedulerctl show %s")
        fix %= stall.run_id or schedule.key
        if schedule.pk in unsynced:
            consequence, fix = _("Nodes follow the database, not the code."), sync_advice()
        elif schedule.workload.has_calls:
            consequence = _("Its runs keep waiting.")
        text = stall.describe(schedule)
        yield Finding.problem(
            "schedules.blocked", text, subject=schedule.key, consequence=consequence, fix=fix
        )
    yield from _overflow("schedules.blocked", len(ids))


def _transactional(live: QuerySet[Schedule]) -> list[Finding]:
    if not is_separate():
        return []
    keys = list(live.filter(delivery=Schedule.Delivery.TRANSACTIONAL).values_list("key", flat=True))
    findings = [
        Finding.problem(
            "schedules.delivery",
            _("transactional delivery is not available with a separate database"),
            subject=key,
            consequence=_("Its runs fail before the job starts."),
            fix=_("Select another delivery guarantee."),
        )
        for key in keys[:_MAX_LISTED]
    ]
    return findings + _overflow("schedules.delivery", len(keys))


def _duplicates() -> list[Finding]:
    duplicates = all_duplicates()
    findings = [
        Finding.advice(
            "schedules.duplicate",
            _("same job, arguments and timing as %s") % each.original,
            subject=each.key,
            consequence=_("The job runs twice."),
            fix=each.remedy,
        )
        for each in duplicates[:_MAX_LISTED]
    ]
    if rest := duplicates[_MAX_LISTED:]:
        text = _("%d more") % len(rest)
        fix = _("Fix those above, then run this check again.")
        findings.append(dataclasses.replace(findings[0], subject="", text=text, fix=fix))
    return findings


def _failing() -> Iterator[Finding]:
    failing = failing_runs()
    tasks = len(task_ids().intersection(failing))
    if count := len(failing) - tasks:
        yield Finding.warning(
            "schedules.failing",
            _("failing schedules: %(count)d") % {"count": count},
            consequence=_(
                "Their latest run failed or was lost. Silenced failures and schedules that a user "
                "paused are not counted."
            ),
            fix=_("For details run: python manage.py schedulerctl list --failing"),
        )
    if tasks:
        yield Finding.warning(
            "schedules.failing",
            _("failing tasks: %(count)d") % {"count": tasks},
            consequence=_("Their latest run failed or was lost in the last 24 hours."),
            fix=_("For details run: python manage.py schedulerctl list --tasks --failing"),
        )


def _lost_tasks() -> list[Finding]:
    fix = _("Check whether the work was done. If not, run: python manage.py schedulerctl retry RUN")
    lost = evaluate_lost(_lost_names(Run.objects.of(TASKS)))
    return [dataclasses.replace(finding, fix=fix) for finding in lost]


def _piled_up_one_offs(config: Config) -> list[Finding]:
    count = 0 if config.keep_one_off_days else finished_one_offs().count()
    finding = Finding.warning(
        "schedules.one_offs",
        _("finished one-off schedules: %(count)d") % {"count": count},
        consequence=_("They are kept forever, each with its arguments and its last run."),
        fix=_("Set KEEP_ONE_OFF_DAYS to delete them after that many days."),
    )
    return [finding] if count >= _MANY_ONE_OFFS else []


def _session_problem(level: str, config: Config) -> str:
    """Return why the database cannot hold advisory locks for a lock level, or ""."""
    if "database" not in config.levels[level]:
        return ""
    try:
        return pooling_problem(config.lock_database)
    except LockUnavailable as error:
        return str(error)


def _lost_names(runs: RunQuerySet) -> list[str]:
    newest = Run.objects.order_by("-pk").values_list("pk", flat=True).first() or 0
    lost = runs.monitored().filter(
        pk__gt=newest - _RECENT_RUNS,
        state=Run.State.LOST,
        delivery=Schedule.Delivery.AT_MOST_ONCE,
        finished_at__gte=DatabaseNow(-RECENT_PERIOD),
    )
    return list(lost.order_by("schedule_name").values_list("schedule_name", flat=True))


def evaluate_invalid(
    invalid: Sequence[tuple[str, str]], fixes: Mapping[str, str] | None = None
) -> list[Finding]:
    """Report invalid schedules, given as (key, reason).

    ``fixes`` maps a schedule's key to advice that replaces the default advice.
    """
    findings = [
        Finding.problem(
            "schedules.invalid",
            translate_reason(reason) or _("invalid"),
            subject=key,
            consequence=_("The schedule is not running."),
            fix=(fixes or {}).get(key)
            or _("Fix the schedule in the admin, or deploy the code that it needs."),
        )
        for key, reason in invalid[:_MAX_LISTED]
    ]
    return findings + _overflow("schedules.invalid", len(invalid))


def evaluate_overdue(keys: Sequence[str], grace_seconds: float) -> list[Finding]:
    """Report due schedules that no node has claimed."""
    findings = [
        Finding.problem(
            "schedules.overdue",
            _("overdue by more than %g s and not claimed by any node") % grace_seconds,
            subject=key,
            consequence=_("The run will start late or be skipped as a misfire."),
            fix=_("Check that the nodes are running, have free slots and have the job's code."),
        )
        for key in keys[:_MAX_LISTED]
    ]
    return findings + _overflow("schedules.overdue", len(keys))


def evaluate_levels(unusable: Sequence[tuple[Sequence[str], str]]) -> list[Finding]:
    """Report unusable lock levels, given as (schedule keys, reason)."""
    return [
        Finding.problem(
            "schedules.level",
            text,
            subject=", ".join(keys[:3]) + (", …" if len(keys) > 3 else ""),
            consequence=_("These schedules are not running."),
            fix=_("Fix the settings, or select another lock level for these schedules."),
        )
        for keys, text in unusable
    ]


def evaluate_lost(names: Sequence[str]) -> list[Finding]:
    """Report lost at-most-once runs, given the schedule name of each."""
    if not names:
        return []
    distinct = sorted(set(names))
    params = {"count": len(names), "names": ", ".join(distinct[:_MAX_LISTED])}
    return [
        Finding.warning(
            "schedules.lost",
            _("runs lost in 24 h: %(count)d (%(names)s)") % params,
            consequence=_(
                "Their node stopped while they were running, so the outcome is unknown. "
                "With “at most once” delivery, they are not restarted."
            ),
            fix=_(
                "Check whether the work was done. If not, run: "
                "python manage.py schedulerctl run KEY"
            ),
        )
    ]


def _waiting_in_celery() -> list[Finding]:
    """Report runs that have waited too long for a Celery worker, by queue."""
    waiting = Run.objects.here().filter(
        state=Run.State.CLAIMED, node=None, due_at__lt=DatabaseNow(-_MAX_CELERY_WAIT)
    )
    return [
        Finding.warning(
            "schedules.celery",
            _("runs waiting for a Celery worker for over 5 minutes: %d") % count,
            subject=queue,
            consequence=_("Later runs of these schedules are skipped or queued."),
            fix=_("Start a worker: celery -A PROJECT worker -Q %s") % queue,
        )
        for queue, count in waiting.order_by("queue").values_list("queue").annotate(Count("pk"))
    ]


def _growing_history() -> Iterator[Finding]:
    """Report schedules with many runs and unlimited retention."""
    schedules = Schedule.objects.in_bulk(schedules_kept_forever()[:_MAX_RETENTION_CHECKS])
    runs = Run.objects.order_by("-pk").values("pk")
    keys = [
        schedule.key
        for pk, schedule in schedules.items()
        if runs.filter(schedule=pk)[_MANY_RUNS : _MANY_RUNS + 1].exists()
    ]
    if not keys:
        return
    params = {"count": len(keys), "keys": ", ".join(keys[:_MAX_LISTED])}
    yield Finding.warning(
        "schedules.retention",
        _("schedules with many runs and no retention limit: %(count)d (%(keys)s)") % params,
        consequence=_("The runs table grows without limit."),
        fix=_("Set a retention limit on these schedules, or set KEEP_DAYS."),
    )


def _overflow(code: str, count: int) -> list[Finding]:
    if count <= _MAX_LISTED:
        return []
    text = _("%d more") % (count - _MAX_LISTED)
    fix = _("For the full list run: python manage.py schedulerctl list")
    return [Finding.problem(code, text, fix=fix)]


def _expiring_calendars() -> list[Finding]:
    """Warn about each calendar of an active schedule whose last day is near or past."""
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    used = Calendar.objects.filter(pk__in=active.values("calendar"))
    return [
        Finding.warning(
            "calendars.expiring",
            warning,
            subject=calendar.name,
            consequence=_("Its schedules will run on later holidays."),
            fix=_("Import the next holidays, or delete the old days if no more are needed."),
        )
        for calendar in used
        if (warning := calendar.expiry_warning(database_now()))
    ]


def _check_deployed_code() -> list[Finding]:
    """Report unknown jobs, and definitions in code that differ from the database."""
    return [
        Finding(
            code=_DEPLOYMENT_CODES[problem.cause],
            level=PROBLEM if problem.is_fatal else WARNING,
            subject=problem.subject,
            text=problem.text,
            consequence=_("The schedule is not running.")
            if problem.is_fatal or problem.cause == "job"
            else _("Nodes follow the database, not the code."),
            fix=problem.fix,
        )
        for problem in find_problems()
    ]
