"""The rule for the processes that a job leaves running, and the note about them in its output."""

from collections.abc import Collection

from django.utils.translation import gettext as _

from distcron_app.platforms import IS_POSIX

# How long to wait after a successful job before killing its leftover processes. A process that has
# just been started then has time to detach into its own session.
DETACH_SECONDS = 1.0
_LISTED_NAMES = 5


def kill_note(names: Collection[str] = ()) -> str:
    """Return the note about killed processes, listing a few of their program ``names``."""
    note = _("distcron killed the processes that the job left running")
    if names:
        note += f" ({', '.join(sorted(names)[:_LISTED_NAMES])})"
    remedy = _(
        "A process outlives a run only if it has its own session and the run succeeds. Start it "
        "with setsid, or with start_new_session=True in Python."
    )
    if not IS_POSIX:
        remedy = _("On Windows, no process outlives its run.")
    return f"[{note}. {remedy}]\n"
