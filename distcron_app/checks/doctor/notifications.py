"""Health checks for undelivered notifications, and for invalid or missing recipients."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf import Config
from distcron_app.conf.email_backend import email_backend_problem, smtp_example
from distcron_app.conf.recipients import recipients_problem, resolve_recipients
from distcron_app.models import Notification, Schedule
from distcron_app.queries.findings import PROBLEM, WARNING, Finding

_MAX_LISTED = 5


def check_notifications(config: Config) -> list[Finding]:
    """Check the deliveries of the last 30 days, and the recipients of all schedules."""
    schedules = (
        Schedule.objects.here().exclude(notify="").order_by("key").values_list("key", "notify")
    )
    problems = [(key, recipients_problem(notify, config)) for key, notify in schedules]
    return [
        *evaluate_unsent(_unsent()),
        *evaluate_recipients([(key, problem) for key, problem in problems if problem]),
    ]


def check_alerting(config: Config) -> list[Finding]:
    """Advise on the settings with which a failure would alert nobody."""
    return [*_check_missing_recipients(config), *_check_email_backend(config)]


def _check_missing_recipients(config: Config) -> list[Finding]:
    """Report the active schedules whose failures would reach no recipient and no ping.

    If the project has no schedules yet, warn anyway, because new ones would have no recipient.
    """
    if config.notify:
        return []
    silent = Schedule.objects.here().filter(state=Schedule.State.ACTIVE, notify="").order_by("key")
    silent = silent.exclude(key__in=[key for key, _url in config.ping_schedules])
    # Name tasks only if no schedule has the problem, because they would fill the short list.
    listed = silent.without_tasks() if silent.without_tasks().exists() else silent
    keys = list(listed.values_list("key", flat=True)[: _MAX_LISTED + 1])
    if not keys and Schedule.objects.exists():
        return []
    return [
        Finding(
            code="notifications.nobody",
            level=WARNING,
            is_advice=True,
            subject=_list_keys(keys),
            text=_("no alert recipient"),
            consequence=_("Nobody is alerted if a run fails."),
            fix=_('Add "NOTIFY": ["ops@example.com"] to the DISTCRON setting.'),
        )
    ]


def _check_email_backend(config: Config) -> list[Finding]:
    # Look for a recipient first, so that a node without one does not import the project's backend.
    problem = email_backend_problem() if _has_email_recipient(config) else ""
    if not problem:
        return []
    return [
        Finding(
            code="notifications.email_backend",
            level=WARNING,
            is_advice=True,
            text=problem,
            consequence=_("Nobody is alerted by email."),
            fix=_("Configure your mail provider's backend, or SMTP: %s") % smtp_example(),
        )
    ]


def _has_email_recipient(config: Config) -> bool:
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE).exclude(notify="")
    # The empty text stands for the recipients in NOTIFY.
    for text in ("", *active.order_by().values_list("notify", flat=True).distinct()):
        for name in resolve_recipients(text, config):
            if name not in config.channels or config.channels[name].addresses:
                return True
    return False


def _list_keys(keys: Sequence[str]) -> str:
    return ", ".join(keys[:_MAX_LISTED]) + (", …" if len(keys) > _MAX_LISTED else "")


def _unsent() -> list[tuple[str, int, str]]:
    """Return (recipient, undelivered event count, last error) for each failing recipient."""
    rows = list(Notification.objects.here().unreached())
    newest = Notification.objects.in_bulk([row["newest"] for row in rows])
    return [(row["recipient"], row["untold"], newest[row["newest"]].error) for row in rows]


def evaluate_unsent(unsent: Sequence[tuple[str, int, str]]) -> list[Finding]:
    """Report the recipients to whom notifications could not be delivered.

    Each item of ``unsent`` is (recipient, number of undelivered events, last error).
    """
    return [
        Finding(
            code="notifications.unsent",
            level=PROBLEM,
            subject=recipient,
            text=ngettext(
                "%(count)d notification could not be delivered: %(error)s",
                "%(count)d notifications could not be delivered: %(error)s",
                count,
            )
            % {"count": count, "error": error},
            consequence=_("This recipient is not receiving failure alerts."),
            fix=_("Fix the configuration, then run: python manage.py schedulerctl test-notify %s")
            % shlex.quote(recipient),
        )
        for recipient, count, error in unsent
    ]


def evaluate_recipients(invalid: Sequence[tuple[str, str]]) -> list[Finding]:
    """Report schedules with invalid recipients, given as (key, message)."""
    if not invalid:
        return []
    return [
        Finding(
            code="notifications.recipient",
            level=WARNING,
            subject=_list_keys([key for key, _problem in invalid]),
            text=invalid[0][1],
            consequence=_("The default recipients receive these alerts instead."),
            fix=_("Fix NOTIFY_CHANNELS or the schedules' recipients."),
        )
    ]
