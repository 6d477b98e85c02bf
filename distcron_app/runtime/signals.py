"""Internal signals to ``workers``, from packages that do not import it."""

from django.dispatch import Signal

# Sent in the thread that leaves a ``lock()`` block whose lock was lost.
lock_lost = Signal()
# Sent in the thread whose call is skipped, because its ``lock(busy="skip")`` is taken.
lock_skipped = Signal()
# Asks whether the sending thread works for a job. A receiver returns the job's context, or None.
job_wanted = Signal()
# Sent in a job's thread once its management command is imported, before the command runs.
command_imported = Signal()
