"""``runscheduler --reload``: run the node as a child process, and restart it when code changes.

Django's autoreloader does not fit. It runs the command outside the main thread, exits without
draining, and watches only the modules that its own process has imported, which leaves out a new
``jobs.py`` and whatever a job imports in its worker.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from types import FrameType

from django.apps import apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.jobs.execution.error_text import is_library
from distcron_app.transfer.sync import sync_after_migrate

DRAIN_SECONDS = 2.0
# Holds the descriptor of a pipe that closes when the reloader exits.
_PIPE_VARIABLE = "DISTCRON_RELOADER_PIPE"
_POLL_SECONDS = 0.5
_IGNORED_DIRECTORIES = ("__pycache__", "node_modules")

# The modification time and size of each file.
Snapshot = dict[str, tuple[int, int]]


class Reloader:
    """Repeats this process's command line as a child, and forwards signals to it."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._roots = source_roots()
        self._node: subprocess.Popen[bytes] | None = None
        self._is_stopping = False

    def run(self) -> int:
        """Run until a stop signal arrives or the node is drained; return the exit code."""
        for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1):
            signal.signal(signum, self._forward)
        # Only this process has the other end, and it stays open until the process ends.
        pipe, _write_end = os.pipe()
        self._report(_("Watching for changes in %s.") % ", ".join(map(str, self._roots)))
        while True:
            files = snapshot(self._roots)
            node = self._start(pipe)
            changed = self._wait_for_change(node, files)
            if changed:
                self._report(_("%s changed; restarting the node.") % changed)
                node.terminate()
            code = node.wait()
            if self._is_stopping or not changed:
                return code if code >= 0 else 128 - code

    def _start(self, pipe: int) -> subprocess.Popen[bytes]:
        self._node = subprocess.Popen(  # noqa: S603 - this process's own command line
            [sys.executable, *sys.orig_argv[1:]],
            env={**os.environ, _PIPE_VARIABLE: str(pipe)},
            pass_fds=[pipe],
            # So that closing the terminal or killing this group still lets the node drain.
            start_new_session=True,
        )
        if self._is_stopping:  # The signal arrived while there was no node.
            self._node.terminate()
        return self._node

    def _wait_for_change(self, node: subprocess.Popen[bytes], files: Snapshot) -> str | None:
        """Return a changed file, or None if it is time to stop."""
        has_failed, never = False, threading.Event()
        while not self._is_stopping and node.poll() != 0:
            if node.returncode and not has_failed:
                has_failed = True
                message = _("The node exited with code %d. Save a Python file to restart it.")
                self._report(message % node.returncode)
            if changed := files.items() ^ snapshot(self._roots).items():
                return min(changed)[0]
            Clock().wait(never, _POLL_SECONDS)
        return None

    def _forward(self, signum: int, frame: FrameType | None) -> None:
        self._is_stopping |= signum != signal.SIGUSR1
        if self._node is not None:
            self._node.send_signal(signum)


def is_child() -> bool:
    """Return whether a reloader has started this process."""
    return _PIPE_VARIABLE in os.environ


def prepare_node() -> None:
    """Sync the schedules in code, and make the node stop even if the reloader is killed.

    This starts a thread, so call it after the workers have been forked.
    """
    pipe = int(os.environ.pop(_PIPE_VARIABLE))

    def stop_with_reloader() -> None:
        os.read(pipe, 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=stop_with_reloader, name="reloader", daemon=True).start()
    sync_after_migrate(using=DEFAULT_DB_ALIAS, verbosity=1, stdout=sys.stderr, actor="runscheduler")


def source_roots() -> list[Path]:
    """Return the outermost directories that hold the project's code and editable packages."""
    paths = [app.path for app in apps.get_app_configs()]
    paths.append(getattr(settings, "BASE_DIR", ""))
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__dict__", {}).get("__file__")
        # The directory of a script such as django-admin holds no project code.
        if "." not in name and isinstance(file, str) and file.endswith(".py"):
            paths.append(str(Path(file).parent))
    roots = {Path(path).resolve() for path in paths if path and not is_library(str(path))}
    roots.discard(Path(os.sep))
    return sorted(root for root in roots if not _is_reached(root, roots))


def _is_reached(directory: Path, roots: Collection[Path]) -> bool:
    """Return whether walking another of the roots leads to the directory."""
    parent = directory.parent
    return _may_hold_code(directory) and (parent in roots or _is_reached(parent, roots))


def snapshot(roots: Collection[Path]) -> Snapshot:
    """Return the state of all Python files under the roots."""
    files = {}
    for root in roots:
        for path in _python_files(root):
            with contextlib.suppress(OSError):  # An editor may be replacing it.
                status = path.stat()
                files[str(path)] = (status.st_mtime_ns, status.st_size)
    return files


def _python_files(root: Path) -> Iterator[Path]:
    for parent, directories, names in os.walk(root):
        if "pyvenv.cfg" in names and parent != str(root):
            directories.clear()
        directories[:] = [name for name in directories if _may_hold_code(Path(parent, name))]
        yield from (Path(parent, name) for name in names if name.endswith(".py") and name[0] != ".")


def _may_hold_code(directory: Path) -> bool:
    if not directory.name.isidentifier() or directory.name in _IGNORED_DIRECTORIES:
        return False
    data_roots = (settings.MEDIA_ROOT, settings.STATIC_ROOT)
    return directory not in [Path(str(root)) for root in data_roots if root]
