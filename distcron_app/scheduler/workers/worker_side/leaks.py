"""Notice that a worker has run out of file descriptors, and find the schedule that took them."""

from __future__ import annotations

import errno
import os
import socket
from collections import Counter

from distcron_app.clock import Clock

# The number of descriptors that must be free, because a run needs a few, for example to import a
# module and connect to the database.
_SPARE = 8
# This limit keeps the checks cheap for short jobs. A failed run is always followed by a check.
_CHECKS_PER_SECOND = 20
# A schedule is named as the cause if it has opened this fraction of the process's descriptor limit.
_CULPRIT_SHARE = 0.25


class LeakDetector:
    """Detects that the process is running out of file descriptors, and which schedule has them.

    It tests for free descriptors by duplicating the socket ``link``. It takes no lock, because
    races between threads only make the counts imprecise.
    """

    def __init__(self, link: socket.socket, clock: Clock) -> None:
        self._link = link
        self._clock = clock
        # The schedule that last opened each descriptor.
        self._owners: dict[int, str] = {}
        self._second = 0
        self._checks = 0

    def note_open(self, schedule_key: str) -> None:
        """Record that a job of this schedule is about to open a file or socket.

        The new file will get the lowest free descriptor, so that number is attributed to the
        schedule.
        """
        try:
            descriptor = os.dup(self._link.fileno())
        except OSError:
            self._checks = 0
        else:
            os.close(descriptor)
            self._owners[descriptor] = schedule_key

    def is_exhausted(self, *, has_failed: bool) -> bool:
        """Return whether too few descriptors are left after a run."""
        second = int(self._clock.monotonic())
        if second != self._second:
            self._second, self._checks = second, 0
        if self._checks >= _CHECKS_PER_SECOND and not has_failed:
            return False
        self._checks += 1
        copies: list[int] = []
        try:
            while len(copies) < _SPARE:
                copies.append(os.dup(self._link.fileno()))
        except OSError as error:
            return error.errno == errno.EMFILE
        finally:
            for copy in copies:
                os.close(copy)
        return False

    def culprit(self) -> str:
        """Return the key of the schedule that has opened the most descriptors.

        Return "" if no schedule has opened a large share of them.
        """
        for key, count in Counter(list(self._owners.values())).most_common(1):
            if count >= _CULPRIT_SHARE * os.sysconf("SC_OPEN_MAX"):
                return key
        return ""
