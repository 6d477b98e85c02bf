"""Report why the project has not loaded, from inside the process that has tried.

Only that process knows the secrets that are new in its release.
"""

from __future__ import annotations

import sys
import traceback

from django.conf import settings

from distcron_app.jobs.secrets.masking import mask
from distcron_app.management.parent import alert_sender, lifeline, posix


def report_error() -> None:
    """Call this under ``python -i``, after the main script has raised an exception."""
    error = sys.last_value
    if isinstance(error, SystemExit) and not isinstance(error.code, str):
        return  # The reason was printed, as for a flag that the release does not know.
    # If the settings have failed, their values so far are only in the traceback's modules.
    sources = [
        {name: value for name, value in frame.f_globals.items() if name.isupper()}
        for frame, _line in traceback.walk_tb(sys.last_traceback)
    ]
    if settings.configured:
        sources.append(alert_sender.project_settings())
    text = mask(f"{type(error).__name__}: {error}", {"secrets": alert_sender.secrets_in(*sources)})
    posix.report_to_parent(lifeline.take_role().link, error=text.partition("\n")[0])
