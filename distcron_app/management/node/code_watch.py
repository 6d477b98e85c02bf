"""Notice that the code on a node's host is no longer the code that the node has loaded.

The scan has its own thread, so that a slow file system delays neither a claim nor a heartbeat.

Directories are walked, because the node's imported modules do not include a new ``jobs.py`` or
anything that only its workers import. Unlike the watcher of ``--reload``, this must cope with the
data directories of a production host.
"""

import contextlib
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from django.apps import apps
from django.conf import settings

from distcron_app.clock import Clock, utc_now
from distcron_app.conf import Config
from distcron_app.jobs import registry
from distcron_app.management.node.node_options import NodeOptions
from distcron_app.management.parent.sources import may_hold_code, source_roots
from distcron_app.platforms.origin import Invocation, original_invocation
from distcron_app.platforms.releases import ReleaseLink, find_release_links
from distcron_app.scheduler.liveness.heartbeat import CodeState

logger = logging.getLogger("distcron.scheduler")

SCAN_SECONDS = 20.0
_NEVER_RUN = ("tests", "tests.py", "conftest.py", "migrations")
_ASSETS = ("locale", "static", "templates")
# A directory with more entries is skipped as data, unless it is a package or has manage.py.
_MAX_ENTRIES = 500
# A directory's listing is cached only once its modification time is this old. File times can be
# this coarse, so a further change within that period might not alter them.
_SETTLED_SECONDS = 3.0
_ABSENT = (FileNotFoundError, NotADirectoryError, PermissionError)


class CodeWatch:
    """Detects that code files have changed, or that a symbolic link to the release has moved.

    ``pinned`` holds the links that the parent process has already resolved for this node, and that
    therefore do not appear in ``command``.
    """

    def __init__(
        self, command: Invocation, *, is_fresh: bool, pinned: Iterable[ReleaseLink] = ()
    ) -> None:
        links = find_release_links(command)
        self._links = {*links.followed, *links.bypassed, *pinned}
        # Find the release links that a newly started worker would follow to new code. Leave out PWD
        # for this: a worker inherits the real working directory, not the path through a link that a
        # shell has recorded.
        environment = {name: value for name, value in command.environment.items() if name != "PWD"}
        self._followed = find_release_links(command._replace(environment=environment)).followed
        self._is_fresh = is_fresh

    def read(self, files: ProjectFiles | None = None) -> CodeState:
        moved = {link for link in self._links if link.has_moved}
        return CodeState(
            has_changed=bool(moved or (files and files.have_changed())),
            is_followed=self._is_fresh and moved.issubset(self._followed),
        )


@contextlib.contextmanager
def code_watched(
    config: Config, options: NodeOptions, report: Callable[[CodeState], None]
) -> Iterator[None]:
    """During the block, pass the state of the code on disk to ``report``.

    It is called at once, and then from a thread after each scan.
    """
    if options.once or options.reload:
        report(CodeState(is_followed=True))
        yield
        return
    is_fresh = config.worker_start_method == "fresh"
    watch = CodeWatch(original_invocation(), is_fresh=is_fresh, pinned=options.role.release)
    # Report now: a node that has woken for one run may exit before the first scan.
    report(watch.read())
    stop = threading.Event()
    loaded_at = utc_now().timestamp() if options.sleeps else None

    def scan() -> None:
        # Delay the first scan of a --sleep node. Each wake-up loads the files again, so changes
        # matter only if the node stays awake.
        if options.sleeps and Clock().wait(stop, SCAN_SECONDS):
            return
        files = ProjectFiles(code_directories(), loaded_at=loaded_at)
        while not stop.is_set():
            try:
                report(watch.read(files))
            except OSError as error:
                logger.debug("code_scan_failed error=%s", error)
            Clock().wait(stop, SCAN_SECONDS)

    threading.Thread(target=scan, name="code", daemon=True).start()
    try:
        yield
    finally:
        stop.set()


def code_directories() -> set[str]:
    """Return the real directories of the project and its apps, also inside site-packages."""
    paths = [app.path for app in apps.get_app_configs() if not app.name.startswith("django.")]
    modules = [registry.get(name).source.partition(":")[0] for name in registry.names()]
    for package in {name.partition(".")[0] for name in (*modules, settings.SETTINGS_MODULE or "")}:
        paths += getattr(sys.modules.get(package), "__path__", ())
    return {*map(os.path.realpath, paths), *map(str, source_roots())}


class ProjectFiles:
    """Detects changes to the Python files in the given directories.

    A file or a directory is read again only if its size or times have changed. If the first scan
    comes late, pass the timestamp at which the code was loaded as ``loaded_at``.
    """

    def __init__(self, directories: Iterable[str], *, loaded_at: float | None = None) -> None:
        self._roots = frozenset(directories)
        self._loaded_at = loaded_at
        # By path, the hashes of the file's status and of its content.
        self._known: dict[str, tuple[int, int]] = {}
        # By path, the hash of the directory's status, its Python files and its subdirectories.
        self._listed: dict[str, tuple[int, list[str], list[str]]] = {}
        self._first: int | None = None

    def have_changed(self) -> bool:
        """Return whether any Python file was added, removed or edited since the first call.

        A file that is newer than ``loaded_at`` counts too. Raise OSError if a file cannot be read.
        """
        found = {}
        for root in self._roots:
            for path in self._walk(root):
                with contextlib.suppress(*_ABSENT):
                    found[path] = self._read(path)
        self._known = found
        fingerprint = sum(content for _status, content in found.values())
        if self._first is None:
            # If a file is newer than the loaded code, that code's fingerprint is unknown.
            self._first = 0 if any(map(self._is_newer, found)) else fingerprint
        return fingerprint != self._first

    def _is_newer(self, path: str) -> bool:
        if self._loaded_at is None:
            return False
        # A copy can keep its modification time, but not its change time.
        stat = os.stat(path)
        times = (stat.st_mtime, stat.st_ctime)
        return any(self._loaded_at < each <= utc_now().timestamp() for each in times)

    def _read(self, path: str) -> tuple[int, int]:
        status = _status_hash(os.stat(path))
        if (known := self._known.get(path)) and known[0] == status:
            return known
        with open(path, "rb") as file:
            return status, hash((path, file.read()))

    def _walk(self, directory: str, *, parent_has_code: bool = True) -> Iterator[str]:
        files, children = self._entries(directory)
        yield from files
        # Descend through one level without Python files, such as "management" without an
        # __init__.py.
        if files or (parent_has_code and os.path.basename(directory) not in _ASSETS):
            for child in children:
                yield from self._walk(child, parent_has_code=bool(files))

    def _entries(self, directory: str) -> tuple[list[str], list[str]]:
        """Return the Python files, and the subdirectories that may have more."""
        try:
            stat = os.stat(directory)
        except _ABSENT:
            return [], []
        if (listed := self._listed.get(directory)) and listed[0] == _status_hash(stat):
            return listed[1:]
        files, children = _list(directory)
        children = [each for each in children if each not in self._roots]
        children = [each for each in children if may_hold_code(Path(each))]
        if utc_now().timestamp() - stat.st_mtime > _SETTLED_SECONDS:
            self._listed[directory] = _status_hash(stat), files, children
        return files, children


def _status_hash(stat: os.stat_result) -> int:
    return hash((stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns))


def _list(directory: str) -> tuple[list[str], list[str]]:
    """Return the Python files and the subdirectories, except those of a virtualenv."""
    files: list[str] = []
    children: list[str] = []
    is_virtualenv = False
    with contextlib.suppress(*_ABSENT), os.scandir(directory) as entries:
        for count, entry in enumerate(entries):
            if count == _MAX_ENTRIES and not _has_marker(directory):
                return [], []
            is_virtualenv |= entry.name == "pyvenv.cfg"
            if entry.name in _NEVER_RUN or entry.name.startswith("."):
                continue
            if entry.is_dir(follow_symlinks=False):
                children.append(entry.path)
            elif entry.name.endswith(".py") and (entry.is_file() or not os.path.exists(entry)):
                # Include broken links: a target can appear later, without a change to this
                # directory.
                files.append(entry.path)
    return files, [] if is_virtualenv else children


def _has_marker(directory: str) -> bool:
    return any(Path(directory, name).exists() for name in ("__init__.py", "manage.py"))
