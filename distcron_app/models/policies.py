"""The policy fields of a schedule: overlap, misfire, retries, timeouts, retention and alerts."""

import re
from typing import Any

from django.db import models
from django.utils.functional import lazy
from django.utils.translation import gettext_lazy as _

from distcron_app.conf import STANDARD, get_config
from distcron_app.conf.recipients import events_problem, recipients_problem
from distcron_app.models.base import Choices, PrimaryModel
from distcron_app.timetable.limits import DEFAULT_CATCHUP_MAX
lazy from distcron_app.locks import levels

DEFAULT_MAX_QUEUED = 100
_MAX_ALERT_AFTER = 100
_MAX_BACKOFF_SECONDS = 30 * 86_400
_DOTTED = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)+")
# These fields must not be 0, which would prevent the job from running.
_AT_LEAST_ONE = (
    "max_active",
    "max_attempts",
    "misfire_grace_seconds",
    "catchup_max",
    "catchup_per_minute",
    "start_deadline_seconds",
    "auto_pause_after",
    "auto_pause_minutes",
    "run_timeout_seconds",
    "total_timeout_seconds",
)
# These maximums match those of the project's retention settings with the same names.
_MAX_RETENTION = {"keep_days": 36_500, "keep_succeeded": 10_000_000, "keep_failed": 10_000_000}
# Priorities range from -MAX_PRIORITY to MAX_PRIORITY.
_MAX_PRIORITY = 100
_MAX_VALUES = {
    "auto_pause_after": 100,
    "auto_pause_minutes": 525_600,
    "run_timeout_seconds": 31_536_000,
    "total_timeout_seconds": 31_536_000,
}
_MAX_RECOVERIES = 100
_MAX_KILL_GRACE_SECONDS = 3600
# The minimum and maximum memory limit. A process with Django and a few libraries needs about half
# of the minimum.
_MEMORY_MB = (64, 1_048_576)


def _alert_after_range() -> str:
    return _("Enter a number from 1 to %d.") % _MAX_ALERT_AFTER


ALERT_AFTER_ERRORS = dict.fromkeys(("min_value", "max_value"), lazy(_alert_after_range, str)())


class Policies(PrimaryModel):
    """The abstract base of Schedule that holds its policy fields."""

    class Overlap(Choices):
        SKIP = "skip", _("skip the new run")
        QUEUE_ONE = "queue_one", _("queue one run")
        QUEUE_ALL = "queue_all", _("queue all runs")
        REPLACE = "replace", _("replace the active run")
        ALLOW = "allow", _("run concurrently")

    class Misfire(Choices):
        RUN_LATEST = "run_latest", _("run the latest only (coalesce)")
        RUN_ALL = "run_all", _("run all, oldest first")
        SKIP = "skip", _("skip all")

    class OnResume(Choices):
        FROM_NOW = "from_now", _("skip missed runs")
        MISFIRE = "misfire", _("apply the misfire policy")

    class CatchUp(Choices):
        """Catch-up choices that apply to one resume only, and are never stored in ``on_resume``."""

        LATEST = "latest", _("run the latest missed run")
        ALL = "all", _("run all missed runs sequentially")

    class Backoff(Choices):
        EXPONENTIAL = "exponential", _("exponential")
        FIXED = "fixed", _("fixed delay")
        LIST = "list", _("list of delays")

    class Jitter(Choices):
        FULL = "full", _("full jitter (from zero to the delay)")
        EQUAL = "equal", _("equal jitter (at least half the delay)")
        NONE = "none", _("no jitter")

    class Isolation(Choices):
        SHARED = "shared", _("reused process")
        OWN = "own", _("new process for each attempt")

    overlap = models.CharField(
        _("overlap policy"),
        max_length=10,
        choices=Overlap.pairs,
        default=Overlap.SKIP,
        help_text=_("Applies if a run is due while an earlier one is still active."),
    )
    max_active = models.PositiveSmallIntegerField(
        _("maximum active runs"),
        null=True,
        blank=True,
        help_text=_("Defaults to 1, or to no limit if runs may be concurrent."),
    )
    max_queued = models.PositiveSmallIntegerField(
        _("maximum queued runs"),
        default=DEFAULT_MAX_QUEUED,
        help_text=_("Further runs are skipped while the queue is full."),
    )
    misfire = models.CharField(
        _("misfire policy"),
        max_length=10,
        choices=Misfire.pairs,
        default=Misfire.RUN_LATEST,
        help_text=_(
            "Applies to runs that were missed during an outage. Skipped runs are recorded."
        ),
    )
    misfire_grace_seconds = models.PositiveIntegerField(
        _("misfire grace period (seconds)"),
        null=True,
        blank=True,
        help_text=_(
            "A run counts as missed after this delay. Leave blank to use the project setting."
        ),
    )
    catchup_window_seconds = models.PositiveIntegerField(
        _("catch-up window (seconds)"),
        null=True,
        blank=True,
        help_text=_(
            "Missed runs older than this are skipped. Defaults to the schedule's period, "
            "but at least 5 minutes and at most 24 hours."
        ),
    )
    catchup_max = models.PositiveSmallIntegerField(
        _("maximum catch-up runs"),
        default=DEFAULT_CATCHUP_MAX,
        help_text=_("Maximum number of missed runs to catch up. Older ones are skipped."),
    )
    catchup_per_minute = models.PositiveSmallIntegerField(
        _("catch-up runs per minute"),
        null=True,
        blank=True,
        help_text=_("Leave blank to start each run as soon as the previous one ends."),
    )
    start_deadline_seconds = models.PositiveIntegerField(
        _("start deadline (seconds)"),
        null=True,
        blank=True,
        help_text=_("A run is skipped if it has not started this long after its scheduled time."),
    )
    max_attempts = models.PositiveSmallIntegerField(
        _("maximum attempts"),
        default=1,
        help_text=_("Includes the first attempt. Enter 2 or more to retry after an error."),
    )
    backoff = models.CharField(
        _("retry backoff"), max_length=12, choices=Backoff.pairs, default=Backoff.EXPONENTIAL
    )
    backoff_delays = models.CharField(
        _("retry delay (seconds)"),
        max_length=200,
        default="10",
        help_text=_("One number, or several for a list of delays: 10, 60, 300."),
    )
    backoff_longest_seconds = models.PositiveIntegerField(
        _("maximum retry delay (seconds)"), default=3600
    )
    backoff_jitter = models.CharField(
        _("retry jitter"),
        max_length=5,
        choices=Jitter.pairs,
        default=Jitter.FULL,
        help_text=_("Randomizes the delay so that jobs do not all retry at once."),
    )
    retry_on = models.TextField(
        _("retry only on"),
        blank=True,
        help_text=_(
            "Dotted paths of exception classes, one per line. Leave blank to retry on any error."
        ),
    )
    give_up_on = models.TextField(
        _("never retry on"),
        blank=True,
        help_text=_("Dotted paths of exception classes, one per line."),
    )
    retry_stops_at_next = models.BooleanField(
        _("stop retrying when the next run is due"), default=False
    )
    on_resume = models.CharField(
        _("runs missed while paused"),
        max_length=10,
        choices=OnResume.pairs,
        default=OnResume.FROM_NOW,
        help_text=_("Applies when the schedule is resumed."),
    )
    auto_pause_after = models.PositiveSmallIntegerField(
        _("auto-pause after (failures)"),
        null=True,
        blank=True,
        help_text=_(
            "Pauses the schedule after this many consecutive failed or lost runs. Retries "
            "and manual runs do not count. Leave blank to disable."
        ),
    )
    auto_pause_minutes = models.PositiveIntegerField(
        _("auto-resume after (minutes)"),
        null=True,
        blank=True,
        help_text=_("Leave blank to keep the schedule paused until it is resumed manually."),
    )
    run_timeout_seconds = models.PositiveIntegerField(
        _("timeout per attempt (seconds)"),
        null=True,
        blank=True,
        help_text=_("The job is stopped after this time. Leave blank for no timeout."),
    )
    total_timeout_seconds = models.PositiveIntegerField(
        _("total timeout (seconds)"),
        null=True,
        blank=True,
        help_text=_(
            "Covers all attempts, from the start of the first. Leave blank for no timeout."
        ),
    )
    kill_grace_seconds = models.PositiveSmallIntegerField(
        _("stop grace period (seconds)"),
        default=10,
        help_text=_(
            "Time to exit after a timeout or cancellation. The job's process gets SIGTERM "
            "halfway through, and is killed with its children at the end. Enter 0 to kill "
            "it immediately."
        ),
    )
    retry_on_timeout = models.BooleanField(_("retry after a timeout"), default=False)
    isolation = models.CharField(
        _("isolation"),
        max_length=10,
        choices=Isolation.pairs,
        default=Isolation.SHARED,
        help_text=_(
            "A reused process starts sooner, and keeps global variables between runs. "
            "Only a new process can have a memory limit."
        ),
    )
    memory_limit_mb = models.PositiveIntegerField(
        _("memory limit (MB)"),
        null=True,
        blank=True,
        help_text=_("Requires a new process for each attempt. Leave blank for no limit."),
    )
    max_recoveries = models.PositiveSmallIntegerField(
        _("maximum crash recoveries"),
        default=1,
        help_text=_(
            "Number of times a run is restarted after its node or worker crashes, if the "
            "delivery guarantee allows it. Keep this low: the job may be causing the "
            "crashes."
        ),
    )
    concurrency_key = models.CharField(
        _("concurrency key"),
        max_length=200,
        blank=True,
        help_text=_(
            "The overlap policy counts the runs of all schedules with the same key. The "
            "key can include arguments: invoices-{customer}."
        ),
    )
    queue = models.SlugField(
        _("queue"),
        max_length=50,
        default="default",
        db_index=False,
        help_text=_("Only nodes that serve this queue run the job."),
    )
    priority = models.SmallIntegerField(
        _("priority"), default=0, help_text=_("Higher priorities run first (-100 to 100).")
    )
    lock_level = models.CharField(
        _("lock level"),
        max_length=20,
        default=STANDARD,
        help_text=_(
            "The lock that a node holds during a run. Standard falls back to the database "
            "if Redis is unavailable; the other levels wait until their lock is available."
        ),
    )
    keep_days = models.PositiveIntegerField(
        _("retention (days)"),
        null=True,
        blank=True,
        help_text=_(
            "Older runs are deleted. Leave blank to use the project setting, or enter 0 for no "
            "limit."
        ),
    )
    keep_succeeded = models.PositiveIntegerField(
        _("successful runs to keep"),
        null=True,
        blank=True,
        help_text=_(
            "Includes skipped and cancelled runs. Leave blank to use the project setting, or "
            "enter 0 for no limit."
        ),
    )
    keep_failed = models.PositiveIntegerField(
        _("failed runs to keep"),
        null=True,
        blank=True,
        help_text=_(
            "Includes lost runs. Leave blank to use the project setting, or enter 0 for no limit."
        ),
    )
    notify = models.CharField(
        _("recipients"),
        max_length=500,
        blank=True,
        default="",
        db_default="",
        help_text=_(
            "Email addresses, or channels from NOTIFY_CHANNELS. Leave blank to use the "
            "project setting."
        ),
    )
    notify_on = models.CharField(
        _("notify on"),
        max_length=60,
        blank=True,
        default="",
        db_default="",
        help_text=_("Leave blank to use the project setting."),
    )
    alert_after = models.PositiveSmallIntegerField(
        _("alert after (failures)"),
        blank=True,  # a project's own forms may have no input for this field
        default=1,
        db_default=1,
        help_text=_(
            "Alerts only after this many consecutive failed or lost runs, or if the final run "
            "fails. Retries and manual runs do not count."
        ),
    )
    # Replace Django's messages, which name the range of the column instead of the allowed range.
    # Passing error_messages to the field would require a migration.
    alert_after.error_messages.update(ALERT_AFTER_ERRORS)
    fail_on_logged_error = models.BooleanField(
        _("fail if the job logs an error"),
        default=False,
        db_default=False,
        help_text=_(
            "The job runs to its end, and then fails as if it had raised an exception. Use this "
            "for jobs that catch and log their exceptions."
        ),
    )

    class Meta:
        abstract = True

    @property
    def is_killable(self) -> bool:
        """Return whether these policies put the job in a process that a node can kill."""
        has_timeout = bool(self.run_timeout_seconds or self.total_timeout_seconds)
        config = get_config()
        is_separate = has_timeout or self.isolation == self.Isolation.OWN or config.threads == 1
        return is_separate and self.queue not in config.celery_queues

    @property
    def active_limit(self) -> int | None:
        """Return how many runs may be active at once; None means any number."""
        return active_limit(self.overlap, self.max_active)

    def delays(self) -> tuple[float, ...]:
        """Return the retry delays in seconds. Raise ValueError if they are invalid."""
        delays = tuple(float(part) for part in self.backoff_delays.replace(",", " ").split())
        if not delays or not all(0 <= delay <= _MAX_BACKOFF_SECONDS for delay in delays):
            raise ValueError(self.backoff_delays)
        return delays

    def policy_problems(self) -> dict[str, list[Any]]:
        """Return the validation errors of the policies, by field."""
        errors = _range_errors(self) | _limit_errors(self) | _retry_errors(self)
        problem = levels.level_problem(self.lock_level)
        return errors | ({"lock_level": [problem]} if problem else {})

    def notify_problems(self) -> dict[str, list[Any]]:
        """Return the errors of the alert settings, by field. They do not prevent runs."""
        problems = {
            "notify": recipients_problem(self.notify, get_config()),
            "notify_on": events_problem(self.notify_on),
        }
        if self.alert_after not in range(1, _MAX_ALERT_AFTER + 1):
            problems["alert_after"] = _alert_after_range()
        return {name: [problem] for name, problem in problems.items() if problem}


# The names of the policy fields. The form, the CLI, the HTTP API, documents, the sync and the audit
# log all read this list.
POLICY_FIELDS = tuple(field.name for field in Policies._meta.fields)


def active_limit(overlap: str, max_active: int | None) -> int | None:
    """Return how many runs these policies allow at once; None means any number."""
    if max_active is None and overlap == Policies.Overlap.ALLOW:
        return None
    return max_active or 1


def is_exclusive(overlap: str, max_active: int | None) -> bool:
    """Return whether these policies allow only one active run at a time."""
    return max_active == 1 or (max_active is None and overlap != Policies.Overlap.ALLOW)


def _range_errors(policies: Policies) -> dict[str, list[Any]]:
    errors: dict[str, list[Any]] = {}
    for name in _AT_LEAST_ONE:
        if getattr(policies, name) == 0:
            errors[name] = [_("Enter at least 1, or leave this blank.")]
    for name, maximum in _MAX_VALUES.items():
        if (getattr(policies, name) or 0) > maximum:
            errors[name] = [_("Enter at most %(most)d, or leave this blank.") % {"most": maximum}]
    if not -_MAX_PRIORITY <= policies.priority <= _MAX_PRIORITY:
        message = _("Enter a number from %(low)d to %(high)d (got %(priority)d).")
        params = {"priority": policies.priority, "low": -_MAX_PRIORITY, "high": _MAX_PRIORITY}
        errors["priority"] = [message % params]
    if policies.auto_pause_minutes and not policies.auto_pause_after:
        errors["auto_pause_minutes"] = [
            _("Auto-resume requires auto-pause. Set the number of failures, or leave this blank.")
        ]
    if (policies.max_recoveries or 0) > _MAX_RECOVERIES:
        message = _("Enter at most %(most)d, or 0 to disable recovery.")
        errors["max_recoveries"] = [message % {"most": _MAX_RECOVERIES}]
    for name, maximum in _MAX_RETENTION.items():
        if (getattr(policies, name) or 0) > maximum:
            errors[name] = [_("Enter at most %(most)d, or 0 for no limit.") % {"most": maximum}]
    return errors


def _limit_errors(policies: Policies) -> dict[str, list[Any]]:
    errors: dict[str, list[Any]] = {}
    if not 0 <= policies.kill_grace_seconds <= _MAX_KILL_GRACE_SECONDS:
        message = _("Enter a number from 0 to %(most)d.")
        errors["kill_grace_seconds"] = [message % {"most": _MAX_KILL_GRACE_SECONDS}]
    has_limit = policies.run_timeout_seconds or policies.total_timeout_seconds
    if policies.retry_on_timeout and not has_limit:
        errors["retry_on_timeout"] = [_("No timeout is set. Set one, or turn this option off.")]
    if (
        policies.isolation == policies.Isolation.OWN
        and policies.queue in get_config().celery_queues
    ):
        message = _(
            "Queue %(queue)s runs on Celery, which cannot start a new process for each attempt. "
            "Select a reused process or another queue."
        )
        errors["isolation"] = [message % {"queue": policies.queue}]
    if policies.memory_limit_mb is None:
        return errors
    minimum, maximum = _MEMORY_MB
    if policies.isolation != policies.Isolation.OWN:
        errors["memory_limit_mb"] = [
            _(
                "A memory limit requires a new process for each attempt. Change the isolation, "
                "or leave this blank."
            )
        ]
    elif not minimum <= policies.memory_limit_mb <= maximum:
        errors["memory_limit_mb"] = [
            _("Enter a number from %(least)d to %(most)d, or leave this blank.")
            % {"least": minimum, "most": maximum}
        ]
    return errors


def _retry_errors(policies: Policies) -> dict[str, list[Any]]:
    errors: dict[str, list[Any]] = {}
    try:
        delays = policies.delays()
    except ValueError:
        message = _("Enter numbers from 0 to %(most)d, such as 10 or 10, 60, 300.")
        errors["backoff_delays"] = [message % {"most": _MAX_BACKOFF_SECONDS}]
    else:
        if len(delays) > 1 and policies.backoff != policies.Backoff.LIST:
            errors["backoff_delays"] = [
                _("Enter one delay, or set the retry backoff to “list of delays”.")
            ]
    for name in ("retry_on", "give_up_on"):
        invalid = [each for each in getattr(policies, name).split() if not _DOTTED.fullmatch(each)]
        if invalid:
            message = _("%(wrong)r is not a dotted path such as builtins.TimeoutError.")
            errors[name] = [message % {"wrong": invalid[0]}]
    return errors
