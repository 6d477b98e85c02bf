"""Internal signals from ``locks`` to ``jobs``, which do not import each other."""

from django.dispatch import Signal

# Sent in the thread that leaves a ``lock()`` block whose lock was lost.
lock_lost = Signal()
# Sent in the thread whose call is skipped, because its ``lock(busy="skip")`` is taken.
lock_skipped = Signal()
# Asks whether the sending thread works for a job. A receiver returns the job's context, or None.
job_wanted = Signal()
