"""Health checks for undelivered notifications, and for invalid or missing recipients."""

import shlex
from collections.abc import Iterator, Sequence

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf import Config
from distcron_app.conf.email_backend import email_backend_problem, smtp_example
from distcron_app.conf.recipients import recipients_problem, resolve_recipients
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Notification, Schedule
from distcron_app.queries.findings import Finding

_MAX_LISTED = 5


def check_notifications(config: Config) -> list[Finding]:
    """Check the deliveries of the last 30 days, and the recipients of all schedules."""
    return [*_unsent(), *_invalid_recipients(config)]


def check_alerting(config: Config) -> list[Finding]:
    """Advise on the settings with which a failure would alert nobody."""
    return [*_check_missing_recipients(config), *_check_email_backend(config)]


def _check_missing_recipients(config: Config) -> Iterator[Finding]:
    """Report the active schedules whose failures would reach no recipient and no ping.

    If the project has no schedules yet, warn anyway, because new ones would have no recipient.
    """
    if config.notify:
        return
    silent = Schedule.objects.here().filter(state=Schedule.State.ACTIVE, notify="").order_by("key")
    silent = silent.exclude(key__in=[key for key, _url in config.ping_schedules])
    # Name tasks only if no schedule has the problem, because they would fill the short list.
    listed = silent.of(SCHEDULES) if silent.of(SCHEDULES).exists() else silent
    keys = list(listed.values_list("key", flat=True)[: _MAX_LISTED + 1])
    if not keys and Schedule.objects.exists():
        return
    yield Finding.advice(
        "notifications.nobody",
        _("no alert recipient"),
        subject=_list_keys(keys),
        consequence=_("Nobody is alerted if a run fails."),
        fix=_('Add "NOTIFY": ["ops@example.com"] to the DISTCRON setting.'),
    )


def _check_email_backend(config: Config) -> Iterator[Finding]:
    # Look for a recipient first, so that a node without one does not import the project's backend.
    problem = email_backend_problem() if _has_email_recipient(config) else ""
    if not problem:
        return
    yield Finding.advice(
        "notifications.email_backend",
        problem,
        consequence=_("Nobody is alerted by email."),
        fix=_("Configure your mail provider's backend, or SMTP: %s") % smtp_example(),
    )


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


def _unsent() -> Iterator[Finding]:
    """Report the recipients to whom notifications could not be delivered."""
    rows = list(Notification.objects.here().unreached())
    newest = Notification.objects.in_bulk([row["newest"] for row in rows])
    for row in rows:
        message = ngettext(
            "%(count)d notification could not be delivered: %(error)s",
            "%(count)d notifications could not be delivered: %(error)s",
            row["untold"],
        )
        yield Finding.problem(
            "notifications.unsent",
            message % {"count": row["untold"], "error": newest[row["newest"]].error},
            subject=row["recipient"],
            consequence=_("This recipient is not receiving failure alerts."),
            fix=_("Fix the configuration, then run: python manage.py schedulerctl test-notify %s")
            % shlex.quote(row["recipient"]),
        )


def _invalid_recipients(config: Config) -> Iterator[Finding]:
    rows = Schedule.objects.here().exclude(notify="").order_by("key").values_list("key", "notify")
    problems = {key: text for key, notify in rows if (text := recipients_problem(notify, config))}
    if keys := list(problems):
        yield Finding.warning(
            "notifications.recipient",
            problems[keys[0]],
            subject=_list_keys(keys),
            consequence=_("The default recipients receive these alerts instead."),
            fix=_("Fix NOTIFY_CHANNELS or the schedules' recipients."),
        )
