"""Describe what went wrong in an attempt without changing its outcome."""

from __future__ import annotations

from django.utils.translation import gettext as _

from distcron_app.jobs.execution import caveats
from distcron_app.lifecycle.attempts.output import CAVEATS
from distcron_app.models import Run


def describe_caveats(run: Run) -> str:
    """Return a sentence for each caveat of the run's last attempt, or ""."""
    sentences = {
        caveats.LOCK_LOST: _(
            "A lock that the job had taken with lock() was lost, so other code may have run at the "
            "same time."
        ),
        caveats.LOCK_SKIPPED: _(
            "This attempt skipped a function because its lock() was taken. If an earlier attempt "
            "was killed, it keeps that lock until the TTL ends, and the work may not be done."
        ),
        caveats.RESULT_CUT: _(
            "The result was too large or not JSON serializable, so only a part of it was stored."
        ),
    }
    stored = run.details.get(CAVEATS, ()) if isinstance(run.details, dict) else ()
    return " ".join(text for code, text in sentences.items() if code in stored)
