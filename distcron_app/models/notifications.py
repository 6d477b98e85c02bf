"""The notification outbox and its delivery history."""

import zlib
from datetime import datetime, timedelta
from typing import Any

from django.db import models
from django.db.models import Case, Count, Exists, F, Max, Min, OuterRef, Q, When
from django.utils.translation import gettext_lazy as _

from distcron_app.clock import EPOCH
from distcron_app.conf import Environment, current_environment
from distcron_app.conf.environments import STAMP_LENGTH
from distcron_app.database.instants import DatabaseNow, InstantField
from distcron_app.jobs.task_calls import conceals_calls, without_message
from distcron_app.jobs.workloads import workload_of
from distcron_app.models.base import Choices, PrimaryModel, PrimaryQuerySet
from distcron_app.models.deletions import DeletedSchedule
from distcron_app.models.environments import is_own_alert, runs_elsewhere, runs_here, unless_label
from distcron_app.models.fields import LOOSE_KEY, HistoryKey
from distcron_app.models.incidents import Incident
from distcron_app.models.indexes import partial_index
from distcron_app.models.schedules import Schedule


class NotificationQuerySet(PrimaryQuerySet["Notification"]):
    """Notification filters."""

    def here(self, environment: Environment | None = None) -> NotificationQuerySet:
        """Return this environment's notifications for the schedules that run in it."""
        environment = environment or current_environment()
        stored, deleted = (
            model.objects.filter(pk=OuterRef("schedule")).order_by()
            for model in (Schedule, DeletedSchedule)
        )
        # A schedule that is neither stored nor recorded as deleted runs in the project's default
        # environments. So start from that default, and look up only the schedules that are
        # exceptions to it.
        is_default = environment.runs("")
        differs = runs_elsewhere(environment) if is_default else runs_here(environment)
        is_exception = Q(Exists(stored.filter(differs))) | Q(
            Exists(deleted.filter(differs)), ~Exists(stored)
        )
        is_own = unless_label(is_own_alert(environment), Notification, environment)
        # A negative schedule id stands for a schedule that is defined in this environment's code
        # but is not in the database yet. Its notifications belong here too.
        return self.filter(
            ~is_exception if is_default else is_exception | Q(schedule__lt=0), is_own
        )

    def own(self, environment: Environment | None = None) -> NotificationQuerySet:
        """Return the notifications of this environment, and those that have no environment.

        Another environment may use the same channel name for a different recipient.
        """
        return self.filter(is_own_alert(environment))

    def waiting(self) -> NotificationQuerySet:
        """Return notifications that are neither sent nor abandoned."""
        return self.filter(due_at__isnull=False)

    def due(self) -> NotificationQuerySet:
        """Return notifications that are due for a delivery attempt."""
        return self.filter(due_at__lte=DatabaseNow())

    def given_up(self) -> NotificationQuerySet:
        """Return notifications that could not be sent and are no longer retried."""
        return self.filter(due_at=None, sent_at=None)

    def unreached(self) -> models.QuerySet[Notification, Any]:
        """Return each ``recipient`` that has had no successful delivery since a failed one.

        ``untold`` is the number of undelivered notifications, and ``newest`` the id of the last.
        """
        failed = Q(sent_at=None) & ~Q(error="")
        by_recipient = (
            self.order_by()
            .values("recipient")
            .annotate(
                untold=Count("pk", filter=failed),
                newest=Max("pk", filter=failed),
                failed_at=Max("planned_at", filter=failed),
                reached_at=Max("sent_at"),
            )
        )
        never = Q(reached_at=None, failed_at__isnull=False)
        return by_recipient.filter(never | Q(reached_at__lt=F("failed_at")))

    def of_kind(self, kind: str) -> NotificationQuerySet:
        """Filter by ``Notification.kind``."""
        if kind in Incident.Problem.values:
            return self.filter(event=Notification.Event.LATE, problem=kind)
        found = self.filter(event=kind)
        return found.filter(problem="") if kind == Notification.Event.LATE else found

    def in_state(self, state: str) -> NotificationQuerySet:
        """Filter by ``Notification.state``."""
        if state == Notification.State.SENT:
            return self.filter(sent_at__isnull=False)
        if state == Notification.State.GIVEN_UP:
            return self.given_up()
        is_tried = ~Q(error="")
        return self.waiting().filter(is_tried if state == Notification.State.PUT_OFF else ~is_tried)


class Notification(PrimaryModel):
    """One event of a schedule for one recipient: a channel name or an email address.

    The unique constraint prevents duplicates from several nodes. Notifications that are due for the
    same recipient are sent as one message.
    """

    class Event(Choices):
        FAILED = "failed", _("run failed")
        LOST = "lost", _("run lost")
        LATE = "late", _("run skipped or late")
        PAUSED = "paused", _("auto-paused")
        RECOVERED = "recovered", _("recovered")

    class State(Choices):
        """The delivery state, which is computed rather than stored."""

        WAITING = "waiting", _("not sent yet")
        SENT = "sent", _("sent")
        PUT_OFF = "put_off", _("retrying")
        GIVEN_UP = "given_up", _("undeliverable")

    # Notifications of these events stay open until a run succeeds, which sends a recovery
    # notification.
    FAILURE_EVENTS = (Event.FAILED, Event.LOST)

    # The unique constraint's index begins with this column.
    schedule = HistoryKey(
        Schedule, related_name="notifications", verbose_name=_("schedule"), **LOOSE_KEY
    )
    event = models.CharField(_("event"), max_length=10, choices=Event.pairs)
    # For a notification about a stalled schedule, the kind of problem: invalid, overdue or blocked.
    # The alert is stored with the event "late" and its resolution with "recovered".
    problem = models.CharField(
        max_length=10, choices=Incident.Problem.pairs, blank=True, default="", db_default=""
    )
    at = InstantField(_("at"))
    recipient = models.CharField(_("recipient"), max_length=320)
    # The only environment that sends the notification. Empty if ENVIRONMENT is not set, and in rows
    # that early releases stored.
    environment = models.CharField(max_length=STAMP_LENGTH, blank=True, default="", db_default="")
    # A snapshot of the details, because the run may be pruned and the schedule deleted.
    facts = models.JSONField(_("details"), default=dict)
    # The job and the cause of the event. Events of one kind that agree in both count as one outage.
    # They are separate columns because webhooks receive everything in ``facts``. Both are empty in
    # rows that early releases stored.
    job_label = models.CharField(max_length=300, blank=True, default="", db_default="")
    cause = models.CharField(max_length=100, blank=True, default="", db_default="")
    # When a failure was resolved. It is None as long as no run has succeeded since the failure.
    ended_at = InstantField(_("resolved at"), null=True)
    # The time of the first delivery attempt. Retries change only due_at.
    planned_at = InstantField(_("planned"))
    due_at = InstantField(_("due"), null=True)
    # During delivery, this token marks the rows that the sending node has reserved. Afterwards, it
    # identifies the message in which they were sent, or is empty while they wait for a retry.
    token = models.CharField(_("message"), max_length=32, blank=True, default="")
    tries = models.PositiveSmallIntegerField(_("delivery attempts"), default=0)
    sent_at = InstantField(_("sent"), null=True)
    error = models.CharField(_("error"), max_length=500, blank=True, default="")
    # The response of a webhook; empty for email.
    answer = models.CharField(_("response"), max_length=500, blank=True, default="", db_default="")
    # The addresses of a mail channel that accepted the message while others refused it.
    accepted_by = models.JSONField(null=True, blank=True)
    # The time that the recipient gave in a Retry-After header. Nothing is sent to it before then.
    retry_after = InstantField(null=True)

    objects = NotificationQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("notification")
        verbose_name_plural = _("notifications")
        default_permissions = ()
        indexes = [
            models.Index(fields=["due_at"], name="distcron_notification_due"),
            partial_index("distcron_notification_open", ["schedule"], Q(ended_at__isnull=True)),
        ]
        constraints = [
            models.UniqueConstraint(
                fields=["schedule", "event", "at", "recipient", "environment"],
                name="distcron_notification_key",
            )
        ]

    def __str__(self) -> str:
        return f"{self.schedule_id} {self.event} → {self.recipient}"

    @property
    def kind(self) -> str:
        """Return the event name that recipients see.

        For the alert of an incident, this is its problem, such as "overdue", instead of "late".
        """
        return self.problem if self.problem and self.event == self.Event.LATE else self.event

    @property
    def kind_label(self) -> str:
        """Return ``kind`` for display."""
        if not self.problem:
            return self.get_event_display()
        return self.get_problem_display() if self.kind == self.problem else str(_("resolved"))

    @property
    def state(self) -> Notification.State:
        """Return the delivery state."""
        if self.sent_at is not None:
            return self.State.SENT
        if self.due_at is None:
            return self.State.GIVEN_UP
        return self.State.PUT_OFF if self.error else self.State.WAITING

    @property
    def shown_run_error(self) -> str:
        """Return the error that the notification reports, as the reader may see it."""
        error: str = self.facts.get("error") or ""
        is_concealed = workload_of(self.facts.get("job") or "").has_calls and conceals_calls()
        return without_message(error) if is_concealed else error


class NotificationLookQuerySet(PrimaryQuerySet["NotificationLook"]):
    """Finds and creates an environment's cursor, which records how far alerts have scanned."""

    def here(self, environment: Environment | None = None) -> NotificationLookQuerySet:
        """Return the cursor that this environment's nodes advance, if it exists."""
        return self.filter(_is_own_cursor(environment or current_environment()))

    def scanning(self) -> NotificationLookQuerySet:
        """Exclude the cursors that are turned off, because their environment has no recipients."""
        return self.filter(until__gt=NotificationLook.OFF)

    def unscanned_since(self) -> datetime | None:
        """Return the time from which alerts must still scan runs, or None if they are off."""
        is_in_use = ~Q(environment="") & Q(until__gt=DatabaseNow(-NotificationLook.ABANDONED_AFTER))
        found = self.scanning().aggregate(
            first=Min("until", filter=_is_own_cursor(current_environment()) | is_in_use),
            shared=Min("until", filter=Q(pk=NotificationLook.ONLY)),
        )
        until: datetime | None = found["first"] or found["shared"]
        return until and until - NotificationLook.OVERLAP

    def own_or_shared(self) -> NotificationLookQuerySet:
        """Return this environment's own cursor and the shared one, since it may use either."""
        return self.filter(pk__in=[NotificationLook.ONLY, _cursor_id(current_environment())])

    def begin(self, until: datetime) -> NotificationLook:
        """Insert this environment's cursor unless it exists, and return the unsaved instance.

        If another node has just inserted the row, the stored ``until`` may differ.
        """
        environment = current_environment()
        has_own = environment.name or Schedule.objects.elsewhere().exists()
        pk = _cursor_id(environment) if has_own else NotificationLook.ONLY
        return self.bulk_create([NotificationLook(pk=pk, until=until)], ignore_conflicts=True)[0]


def _is_own_cursor(environment: Environment) -> Q:
    if environment.name:
        return Q(pk=_cursor_id(environment))
    is_partial = Exists(Schedule.objects.elsewhere(environment).order_by())
    own = When(is_partial, then=_cursor_id(environment))
    return Q(pk=Case(own, default=NotificationLook.ONLY))


def _cursor_id(environment: Environment) -> int:
    """Return the id of an environment's own cursor: a small integer above ``ONLY``."""
    return NotificationLook.ONLY + 1 + zlib.crc32(environment.name.encode()) % 32_000


class NotificationLook(PrimaryModel):
    """A cursor: the time up to which the nodes have scanned for events to notify about.

    The node that advances it creates the notifications for that interval. An environment that has a
    name, or leaves some schedules out, has its own row, because advancing the shared one would hide
    events from another environment that uses the same database.
    """

    ONLY = 1
    # ``until`` is set to this while there are no recipients. Events from that period are never
    # reported.
    OFF = EPOCH
    # Each scan starts this long before the cursor, because a run's outcome only becomes visible
    # when its transaction commits, which may be after the previous scan.
    OVERLAP = timedelta(minutes=1)
    # A node without recipients turns off a cursor that has not advanced for this long. It leaves a
    # newer cursor alone, because another node may be using it.
    ABANDONED_AFTER = timedelta(days=1)

    id = models.PositiveSmallIntegerField(primary_key=True, default=ONLY)
    until = InstantField(_("until"))
    environment = models.CharField(max_length=STAMP_LENGTH, blank=True, default="", db_default="")
    # When a node last checked for stalled schedules, and when one last pinged PING_URL.
    checked_at = InstantField(null=True)
    pinged_at = InstantField(null=True)

    objects = NotificationLookQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("notification cursor")
        verbose_name_plural = _("notification cursors")
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.until:%Y-%m-%d %H:%M:%S}"
