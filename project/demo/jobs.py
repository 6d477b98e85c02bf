"""Jobs to try distcron with: quick, slow, flaky, and with arguments."""

import logging
from datetime import datetime
from pathlib import Path
from typing import Literal

from django.conf import settings
from django.utils.translation import gettext_noop

from distcron_app import JobContext, cron, job

logger = logging.getLogger("demo.jobs")

# The schedule form shows these docstring lines, so they are marked for translation.
SUMMARIES = (
    gettext_noop("Print one line."),
    gettext_noop("Build a slow report, with progress updates and cancellation."),
    gettext_noop("Fail two out of three runs, to demonstrate retries and alerts."),
    gettext_noop("Close the open invoices in one batch."),
    gettext_noop("Print a greeting."),
    gettext_noop("Report the failed run that triggered this one."),
    gettext_noop("Record this execution in a file, for the load demo."),
)
HELPS = (
    gettext_noop("Duration in seconds."),
    gettext_noop("Fraction of runs that fail, from 0 to 1."),
    gettext_noop("How many invoices to close."),
    gettext_noop("Name to greet."),
    gettext_noop("Language of the greeting."),
)
# Each run of `make demo-load` appends one line to this file.
SIGNATURES: Path = settings.DATA_DIR / "signatures"
GREETINGS = {"en": "Hello", "id": "Halo"}


@job
def heartbeat() -> str:
    """Print one line."""
    print("alive")  # noqa: T201 - output is what this job shows
    return "alive"


@job
def slow_report(ctx: JobContext, seconds: int = 20) -> dict[str, int]:
    """Build a slow report, with progress updates and cancellation.

    Args:
        seconds: Duration in seconds.
    """
    steps = max(1, seconds) * 4
    for step in range(steps):
        ctx.progress(100 * step / steps, f"Page {step + 1} of {steps}")
        ctx.wait(seconds / steps)
    ctx.progress(100, "Done")
    return {"pages": steps}


@job
def flaky_mail(ctx: JobContext, fail_rate: float = 0.67) -> str:
    """Fail two out of three runs, to demonstrate retries and alerts.

    Args:
        fail_rate: Fraction of runs that fail, from 0 to 1.
    """
    draw = (ctx.run_id % 3 + 0.5) / 3
    if draw < fail_rate:
        logger.warning("mail server refused run %s", ctx.run_id)
        raise ConnectionError("The mail server answered 451, try again later.")
    return "sent"


@job
def invoice_close(batch: int = 100) -> dict[str, int]:
    """Close the open invoices in one batch.

    Args:
        batch: How many invoices to close.
    """
    for number in range(1, batch + 1):
        print(f"invoice {number} closed")  # noqa: T201 - output is what this job shows
    return {"closed": batch}


@job(
    schedule=cron(
        "0 8 * * mon-fri",
        key="morning-greeting",
        timezone="Asia/Jakarta",
        arguments={"name": "Jakarta", "language": "id"},
        notes="Defined in code: it can be paused here, but its timing cannot be edited.",
    )
)
def greet(name: str, language: Literal["en", "id"] = "en") -> str:
    """Print a greeting.

    Args:
        name: Name to greet.
        language: Language of the greeting.
    """
    greeting = f"{GREETINGS[language]}, {name}!"
    print(greeting)  # noqa: T201 - output is what this job shows
    return greeting


@job
def tell_failure(ctx: JobContext) -> str:
    """Report the failed run that triggered this one."""
    parent = ctx.parent
    text = "Started manually; no run has failed."
    if parent is not None:
        text = f"Run {parent.run_id} of {parent.schedule_key}: {parent.state}, {parent.reason}"
    print(text)  # noqa: T201 - output is what this job shows
    return text


@job
def sign(ctx: JobContext) -> None:
    """Record this execution in a file, for the load demo."""
    with open(SIGNATURES, "a") as file:
        file.write(f"{signature(ctx.schedule_key, ctx.scheduled_at)}\n")


def signature(key: str, at: datetime) -> str:
    return f"{key}/{at:%H:%M:%S}"
