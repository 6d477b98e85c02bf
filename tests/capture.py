"""Undo ``capture.install()`` after a test. The app keeps it for the life of a process."""

import sys

from distcron_app.workers.output import capture


def uninstall_capture() -> None:
    capture._PATCH.uninstall()
    for name in ("stdout", "stderr"):
        if isinstance(stream := getattr(sys, name), capture._Router):
            setattr(sys, name, stream.original)
