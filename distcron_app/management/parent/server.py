"""The server of ``runscheduler --with``, and the processes that it starts."""

from __future__ import annotations

import signal
from collections.abc import Sequence

from distcron_app.clock import Clock
from distcron_app.management.cli.watchdog import CommandWatchdog
from distcron_app.management.parent.posix import Child

# For processes that outlive the server, such as the child of a shell. gunicorn waits as long.
_LEFTOVER_SECONDS = 30.0


class Server(Child):
    """Keeps the parent's standard streams. A watchdog kills its processes if the parent dies."""

    def __init__(self, command: Sequence[str]) -> None:
        self._is_asked_to_stop = False
        self._leftover_deadline: float | None = None
        self._watchdog = CommandWatchdog()
        try:
            super().__init__(command, env=self._watchdog.environment)
        except OSError:
            self._watchdog.close()
            raise
        self._watchdog.watch(self.process.pid)

    def stop(self) -> None:
        """Ask the server, once, to finish its requests. It stops its own workers."""
        if not self._is_asked_to_stop:
            self._is_asked_to_stop = True
            self.send(signal.SIGTERM)

    def clean_up(self) -> bool:
        """Stop what an exited server has left running; return whether all of it is gone."""
        now = Clock().monotonic()
        if self._leftover_deadline is None:
            self._leftover_deadline = now + _LEFTOVER_SECONDS
            self.send_to_group(signal.SIGTERM)
        if now < self._leftover_deadline and self.send_to_group(0):
            return False
        self._watchdog.close()
        return True
