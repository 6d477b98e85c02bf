"""Internal signals from ``locks`` to ``jobs``, which do not import each other."""

from django.dispatch import Signal

# Sent in the thread that leaves a ``lock()`` block whose lock was lost.
lock_lost = Signal()
# Sent in the thread whose call is skipped, because its ``lock(busy="skip")`` is taken.
lock_skipped = Signal()
# Sent in the thread that leaves a block whose database lock must stay held. A receiver returns True
# if that thread works for a job.
hold_outlasts_block = Signal()
