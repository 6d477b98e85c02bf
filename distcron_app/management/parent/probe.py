"""Report why the project did not load, from inside the process that tried to load it.

Only that process knows the secrets that are new in its release, and so can mask them.
"""

import sys
import traceback

from django.conf import settings

from distcron_app.jobs.secrets.masking import mask
from distcron_app.management.parent import alert_sender, lifeline, posix


def report_error() -> None:
    """Send the main script's exception to the parent, with its secrets masked.

    Call this under ``python -i``, after that script has failed.
    """
    error = sys.last_value
    if isinstance(error, SystemExit) and not isinstance(error.code, str):
        # The reason is already on standard error, as for a flag that the release does not know.
        return
    # Look for secrets in the traceback's modules too. If the settings module has failed, its values
    # so far are only there.
    sources = [
        {name: value for name, value in frame.f_globals.items() if name.isupper()}
        for frame, _line in traceback.walk_tb(sys.last_traceback)
    ]
    if settings.configured:
        sources.append(alert_sender.project_settings())
    text = mask(f"{type(error).__name__}: {error}", {"secrets": alert_sender.secrets_in(*sources)})
    posix.report_to_parent(lifeline.take_role().link, error=text.partition("\n")[0])
