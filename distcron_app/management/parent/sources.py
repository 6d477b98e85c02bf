"""The Python files that ``runscheduler --reload`` watches.

Django's autoreloader does not fit. It runs the command outside the main thread, exits without
draining, and watches only the modules that its own process has imported, which leaves out a new
``jobs.py`` and whatever a job imports in its worker.
"""

import contextlib
import inspect
import os
import sys
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from django.apps import apps
from django.conf import settings
from django.utils.translation import gettext as _

from distcron_app.runtime.libraries import is_library

_IGNORED_DIRECTORIES = ("__pycache__", "node_modules")

# The modification time and size of each file.
type Snapshot = dict[str, tuple[int, int]]


class SourceWatcher:
    """Compares the files with those that the node started with, and tells the developer."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._roots = source_roots()
        self._files: Snapshot | None = None
        report(_("Watching for changes in %s.") % ", ".join(map(str, self._roots)))

    def reset(self) -> None:
        """Remember the files, just before a node starts."""
        self._files = snapshot(self._roots)

    def report_change(self) -> bool:
        """Return True for the first change since ``reset()``."""
        if self._files is None:
            return False
        changed = self._files.items() ^ snapshot(self._roots).items()
        if changed:
            self._files = None
            self._report(_("%s changed; restarting the node.") % min(changed)[0])
        return bool(changed)

    def report_failure(self, code: int) -> None:
        self._report(_("The node exited with code %d. Save a Python file to restart it.") % code)


def source_roots() -> list[Path]:
    """Return the outermost directories that hold the project's code and editable packages."""
    paths = [app.path for app in apps.get_app_configs()]
    paths.append(getattr(settings, "BASE_DIR", ""))
    for name, module in list(sys.modules.items()):
        # Use getattr_static(), because an ordinary lookup would execute a lazily loaded module.
        file = None if "." in name else inspect.getattr_static(module, "__file__", None)
        # Require ".py", because the directory of a script such as django-admin holds no project
        # code.
        if isinstance(file, str) and file.endswith(".py"):
            paths.append(str(Path(file).parent))
    roots = {Path(path).resolve() for path in paths if path and not is_library(str(path))}
    roots.discard(Path(os.sep))
    return sorted(root for root in roots if not _is_reached(root, roots))


def _is_reached(directory: Path, roots: Collection[Path]) -> bool:
    """Return whether the directory is already scanned as part of another of the ``roots``."""
    parent = directory.parent
    return may_hold_code(directory) and (parent in roots or _is_reached(parent, roots))


def snapshot(roots: Collection[Path]) -> Snapshot:
    """Return the state of all Python files under the roots."""
    files = {}
    for root in roots:
        for path in _python_files(root):
            with contextlib.suppress(OSError):  # An editor may be replacing the file.
                status = path.stat()
                files[str(path)] = (status.st_mtime_ns, status.st_size)
    return files


def _python_files(root: Path) -> Iterator[Path]:
    for parent, directories, names in os.walk(root):
        if "pyvenv.cfg" in names and parent != str(root):
            directories.clear()
        directories[:] = [name for name in directories if may_hold_code(Path(parent, name))]
        yield from (Path(parent, name) for name in names if name.endswith(".py") and name[0] != ".")


def may_hold_code(directory: Path) -> bool:
    if not directory.name.isidentifier() or directory.name in _IGNORED_DIRECTORIES:
        return False
    data_roots = (settings.MEDIA_ROOT, settings.STATIC_ROOT)
    return directory not in [Path(str(root)) for root in data_roots if root]
