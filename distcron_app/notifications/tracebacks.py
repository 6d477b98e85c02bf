"""Tracebacks and output in failure emails, for recipients who may read them on the dashboard.

Masking only catches known secrets, and a schedule editor can enter any address. These texts are
therefore sent only to the address of an active user with the ``view_output`` permission. They are
read at delivery, and are never stored in a notification or sent to a webhook.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.exceptions import FieldError
from django.db.models import F
from django.utils.translation import gettext as _

from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.models import Attempt, Notification, Run, RunOutput
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.text.language import in_own_language

logger = logging.getLogger("distcron.notifications")

MAX_TRACEBACKS = 3  # per email
MAX_TRACEBACK_LENGTH = 8000  # characters, counted from the end
MAX_OUTPUT_LENGTH = 2000


def tracebacks_for(address: str, events: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the sections to append to an email about ``events``."""
    failures = [
        event
        for event in events
        if event["event"] == Notification.Event.FAILED and event.get("run")
    ]
    try:
        if failures and _may_view_output(address):
            return [text for event in failures[:MAX_TRACEBACKS] for text in _sections(event)]
    except Exception:
        # A failing authentication backend or user database must not hold back the alert.
        logger.exception("traceback_omitted recipient=%s", address)
    return []


def _may_view_output(address: str) -> bool:
    model = get_user_model()
    if not (hasattr(model, "get_email_field_name") and hasattr(model, "has_perm")):
        return False
    field = model.get_email_field_name()
    try:
        users = model._default_manager.filter(**{f"{field}__iexact": address})
    except FieldError:  # a custom user model without an email field
        return False
    # Compare the addresses again, because collations also match accented lookalikes. Lowercasing
    # the bytes ignores only ASCII case.
    return any(
        getattr(user, field).encode().lower() == address.encode().lower()
        and user.is_active
        and user.has_perm("distcron.view_output")
        for user in users
    )


def _sections(event: Mapping[str, Any]) -> Iterator[str]:
    attempt = _read_attempt(event["run"], event["attempt"])
    # Include the output of a command, which prints why it fails. Its traceback only shows where it
    # exited.
    has_exited = attempt["reason"] == Run.Reason.EXIT_CODE
    is_command = event.get("job") == MANAGEMENT_COMMAND or attempt["error"].startswith(
        "CommandError"
    )
    with in_own_language(settings.LANGUAGE_CODE):
        output_heading = _("Output of run %(run)d (%(key)s):") % event
        traceback_heading = _("Traceback of run %(run)d (%(key)s):") % event
    if (has_exited or is_command) and (text := _end_of(attempt["output"], MAX_OUTPUT_LENGTH)):
        yield f"{output_heading}\n{text}"
    if text := _end_of(attempt["traceback"], MAX_TRACEBACK_LENGTH):
        yield f"{traceback_heading}\n{text}"


def _end_of(text: str, length: int) -> str:
    text = escape_control_characters(text).rstrip()
    return text if len(text) <= length else "…" + text[-length:]


def _read_attempt(run_id: int, attempt: int) -> dict[str, str]:
    """Return an attempt's reason, error and masked texts, even if the run has been retried."""
    texts = ("output", "traceback")
    earlier = Attempt.objects.filter(run=run_id, number=attempt).values("reason", "error", *texts)
    current = RunOutput.objects.filter(run=run_id, run__attempt=attempt).values(
        *texts, reason=F("run__reason"), error=F("run__error")
    )
    found: Mapping[str, Any] = earlier.first() or current.first() or {}
    return {name: found.get(name) or "" for name in ("reason", "error", *texts)}
