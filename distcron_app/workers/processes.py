"""Find and kill the processes that a worker has started.

Each worker marks its processes in two ways: it leads a session, and it puts its pid in an
environment variable. A process belongs to the worker if it has either mark or descends from a
process that does. On Linux the fork server adopts all orphans, so only its descendants are
searched; elsewhere psutil lists the processes. Linux reads /proc without psutil, which is many
times slower at listing descendants, and knows neither a thread's children nor an exec in progress.

A process is detached if it has left the worker's session. A detached process outlives a successful
run.
"""

import contextlib
import ctypes
import functools
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

lazy import psutil

from distcron_app.clock import Clock

_WORKER_VARIABLE = "DISTCRON_WORKER_PID"
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_PF_EXITING = 0x4
# psutil's names for the states of /proc.
_STATES = {"running": b"R", "disk-sleep": b"D", "zombie": b"Z", "dead": b"X"}
# Linux's __WALL: include children that were created without an exit signal.
_WAIT_ALL = 0x40000000
# How long to wait for killed processes to disappear. Giving up is safe: a process in
# uninterruptible I/O dies when that returns, and runs no more code until then.
_KILL_WAIT_SECONDS = 2.0
_EXEC_WAIT_SECONDS = 1.0
# Larger than the environment that Linux allows by default.
_ENVIRONMENT_BYTES = 2 * 1024 * 1024


def fork() -> int:
    """Call ``os.fork()`` without its warning about threads, which ``fork_safety`` has examined.

    If the project makes warnings errors, Python raises it after the child has started.
    """
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return os.fork()  # noqa: TID251


def adopt_orphans() -> None:
    """Make this process the parent of its orphaned descendants (Linux only)."""
    if sys.platform == "linux":
        _libc().prctl(_PR_SET_CHILD_SUBREAPER, 1)


def become_worker(parent: int) -> None:
    """Mark this newly forked process as a worker; on Linux, it dies with ``parent``."""
    os.setsid()
    os.environ[_WORKER_VARIABLE] = str(os.getpid())
    if sys.platform == "linux":
        _libc().prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)


class ProcessTable:
    """A snapshot of the live processes that may be orphans or descendants of workers.

    With ``server_pid``, Linux searches below that process only, without the subtrees of ``skip``.
    """

    def __init__(self, server_pid: int | None = None, skip: Collection[int] = ()) -> None:
        self._parents: dict[int, int] = {}
        self._names: dict[int, str] = {}
        self._runnable: set[int] = set()
        if sys.platform != "linux":
            self._read_all()
        elif server_pid and os.path.exists(f"/proc/{server_pid}/task/{server_pid}/children"):
            self._read_tree(server_pid, skip)
        else:
            for name in filter(str.isdigit, os.listdir("/proc")):
                self._add(int(name))

    def descendants(self, roots: Iterable[int]) -> set[int]:
        """Return the live processes among ``roots`` and all their descendants."""
        found = set(roots)
        while more := {pid for pid, parent in self._parents.items() if parent in found} - found:
            found |= more
        return found & self._parents.keys()

    def started_by(self, workers: Collection[int]) -> set[int]:
        """Return the processes that belong to ``workers``, without the workers themselves."""
        marked = (pid for pid in self._parents if _is_marked(pid, workers))
        return self.descendants(marked).difference(workers)

    def in_sessions(self, sessions: Collection[int]) -> set[int]:
        """Return the live members of these sessions."""
        return {pid for pid in self._parents if session_of(pid) in sessions}

    def is_busy(self, pids: Collection[int]) -> bool:
        """Return whether any of these processes is computing or loading, rather than waiting."""
        return not self._runnable.isdisjoint(pids)

    def names(self, pids: Iterable[int]) -> set[str]:
        """Return program names, without exiting ones and the helpers of ``multiprocessing``."""
        # Check for exiting last: a helper loses its command line as it exits, and would then not be
        # recognized.
        return {
            self._names[pid]
            for pid in pids
            if not _is_multiprocessing_helper(pid) and not _is_exiting(pid)
        }

    def _read_tree(self, root: int, skip: Collection[int]) -> None:
        pending = [root]
        for parent in pending:
            pending += [pid for pid in process_children(parent) if pid not in skip]
        for pid in pending[1:]:
            self._add(pid)

    def _add(self, pid: int) -> None:
        with contextlib.suppress(OSError, ValueError):
            stat = Path(f"/proc/{pid}/stat").read_bytes()
            name, _bracket, fields = stat.partition(b"(")[2].rpartition(b")")
            state, parent = fields.split()[:2]
            self._record(pid, int(parent), state, name.decode(errors="replace"))

    def _read_all(self) -> None:
        for process in psutil.process_iter(["ppid", "status", "name"], ad_value=""):
            parent, status, name = (process.info[key] for key in ("ppid", "status", "name"))
            self._record(process.pid, parent or 0, _STATES.get(status, b"S"), name)

    def _record(self, pid: int, parent: int, state: bytes, name: str) -> None:
        if state not in b"ZX":
            self._parents[pid] = parent
            self._names[pid] = name
            if state in b"RD":
                self._runnable.add(pid)


def session_of(pid: int) -> int:
    """Return the session of a process, or 0 if it has exited."""
    try:
        return os.getsid(pid)
    except OSError:
        return 0


def has_children() -> bool:
    """Return whether this process has a child, without reaping it; always True except on Linux."""
    if sys.platform == "linux":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT | _WAIT_ALL)
        except ChildProcessError:
            return False
    return True


def process_children(pid: int) -> list[int]:
    """Return the child processes of all threads; empty on systems other than Linux."""
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        return []
    return [child for thread in threads for child in thread_children(pid, int(thread))]


def thread_children(pid: int, thread_id: int) -> list[int]:
    """Return the child processes of one thread; empty on systems other than Linux."""
    try:
        with open(f"/proc/{pid}/task/{thread_id}/children", "rb", buffering=0) as file:
            return list(map(int, file.read().split()))
    except OSError:
        return []


def kill_named(find: Callable[[], tuple[ProcessTable, set[int]]]) -> set[str] | None:
    """Like ``kill_all``; return the names of the programs, or None if no process existed."""
    names: set[str] = set()

    def find_and_name() -> set[int]:
        table, pids = find()
        names.update(table.names(pids))
        return pids

    return names if kill_all(find_and_name) else None


def kill_all(find: Callable[[], set[int]]) -> bool:
    """Kill the processes that ``find`` returns until none is left; return whether any existed."""
    clock, found, denied = Clock(), False, set[int]()
    deadline = clock.monotonic() + _KILL_WAIT_SECONDS
    while (pids := find() - denied) and (not found or clock.monotonic() < deadline):
        found = True
        for pid in pids:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
            except PermissionError:  # The process runs as another user, through sudo for example.
                denied.add(pid)
        clock.wait(threading.Event(), 0.002)
    return found


def own_age_seconds() -> float:
    """Return the time since this process was created, or 0 if the system does not tell."""
    try:
        ticks = int(_stat_fields(os.getpid())[19])
    except OSError:
        return 0.0
    return Clock().monotonic() - ticks / os.sysconf("SC_CLK_TCK") if ticks else 0.0


@functools.cache
def _libc() -> ctypes.CDLL:
    """Load the C library once, so that workers inherit it from the fork server."""
    return ctypes.CDLL(None)


def _is_multiprocessing_helper(pid: int) -> bool:
    try:
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False
    return any(
        b"from multiprocessing.%s import main" % helper in command
        for helper in (b"resource_tracker", b"forkserver")
    )


def _stat_fields(pid: int) -> list[bytes]:
    """Return the fields after the program's name: index 0 is field 3 in proc_pid_stat(5)."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def _is_exiting(pid: int) -> bool:
    try:
        fields = _stat_fields(pid)
    except OSError:
        return sys.platform == "linux"
    return bool(int(fields[6]) & _PF_EXITING)


def _is_marked(pid: int, workers: Collection[int]) -> bool:
    try:
        if os.getsid(pid) in workers:
            return True
        variables = _environment(pid).split(b"\0")
    except OSError:
        return False
    return any(f"{_WORKER_VARIABLE}={worker}".encode() in variables for worker in workers)


def _environment(pid: int) -> bytes:
    """Return a process's environment. During ``exec`` it reads as empty, so wait for that."""
    clock = Clock()
    deadline = clock.monotonic() + _EXEC_WAIT_SECONDS
    while True:
        with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
            # Read in one call, so that an exec cannot cut it short.
            data = file.read(_ENVIRONMENT_BYTES)
        if data or not _may_have_environment(pid) or clock.monotonic() >= deadline:
            return data
        clock.wait(threading.Event(), 0.001)


def _may_have_environment(pid: int) -> bool:
    fields = _stat_fields(pid)
    state, memory, code_address = fields[0], int(fields[20]), int(fields[23])
    environment_bounds = set(fields[47:49])
    # A code address of 0 shows that an exec is in progress: the kernel sets that address last,
    # after the bounds of the environment.
    is_in_exec = state in b"RD" and memory > 0 and code_address == 0
    return is_in_exec or len(environment_bounds) > 1
