"""Hold a node's start-up for ever. HOLD_START_UP names the stage, and a file to create there."""

import contextlib
import ctypes
import os
import threading
from pathlib import Path

from django.core import checks
from django.db.backends.signals import connection_created


def install():
    stage, _, marker = os.environ.get("HOLD_START_UP", "").partition(" ")

    def hold(**_):
        while True:
            with contextlib.suppress(BaseException):
                Path(marker).touch()
                threading.Event().wait()

    def hold_in_c(**_):
        """Like a database driver, do not return to Python for a signal."""
        if any(thread.name == "watchdog" for thread in threading.enumerate()):
            libc, mutex = ctypes.CDLL(None), ctypes.create_string_buffer(64)
            libc.pthread_mutex_lock(mutex)
            Path(marker).touch()
            libc.pthread_mutex_lock(mutex)

    if stage == "ready":
        hold()
    elif stage == "check":
        checks.register(hold)
    elif stage == "database":
        connection_created.connect(hold_in_c, weak=False)
