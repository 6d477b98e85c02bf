"""The demo's child processes, each with its own session and pid file.

A pid file includes the process's start time, so a reused pid is never signalled. This module uses
only the standard library, because it runs before anything is installed.
"""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

# Long enough for a busy machine. A process that exits ends the wait at once.
START_SECONDS = 120.0
STOP_SECONDS = 8.0
OWNER = "demo"
# Sent by `make demo-stop`. The demo then exits with 0, so that `make demo` reports no error.
STOP_REQUEST = signal.SIGUSR1


class AlreadyRunning(Exception):
    """Another demo uses the folder."""


class Processes:
    """Starts and stops the demo's processes. Output goes to ``<folder>/log/<name>.log``."""

    def __init__(self, folder: Path) -> None:
        self._pids = folder / "pid"
        self._logs = folder / "log"
        self._children: dict[str, subprocess.Popen[bytes]] = {}
        self._servers: set[str] = set()
        self._pids.mkdir(parents=True, exist_ok=True)
        self._logs.mkdir(parents=True, exist_ok=True)

    def own_folder(self) -> None:
        """Write this process's pid file. Raise AlreadyRunning if another demo is running."""
        other = _live_pid(self._pids / OWNER)
        if other not in (None, os.getpid()):
            raise AlreadyRunning(
                f"A demo is already running (pid {other}). Stop it: make demo-stop"
            )
        _write_pid_file(self._pids / OWNER, os.getpid())

    def leave_folder(self) -> None:
        """Remove this process's pid file."""
        (self._pids / OWNER).unlink(missing_ok=True)

    def log(self, name: str) -> Path:
        return self._logs / f"{name}.log"

    def start(
        self,
        name: str,
        command: Sequence[str],
        environment: Mapping[str, str] | None = None,
        *,
        is_server: bool = False,
    ) -> int:
        """Start ``command`` and return its pid, or raise OSError. Servers are stopped last."""
        with open(self.log(name), "ab") as log:
            child = subprocess.Popen(  # noqa: S603 - commands of the demo itself
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **(environment or {})},
                # Ctrl-C reaches the demo alone, which then stops the others in order.
                start_new_session=True,
            )
        self._children[name] = child
        if is_server:
            self._servers.add(name)
        _write_pid_file(self._pids / name, child.pid)
        return child.pid

    def finish(self, name: str, command: Sequence[str]) -> bool:
        """Run ``command`` to completion and return whether it succeeded."""
        with contextlib.suppress(OSError):
            self.start(name, command)
            return self._reap(name, self._children[name].wait()) == 0
        return False

    def exit_code(self, name: str) -> int | None:
        """Return the exit code of a process that ended, else None."""
        child = self._children.get(name)
        return None if child is None else child.poll()

    def running(self) -> list[str]:
        """Return the names of the tracked processes, oldest first."""
        return list(self._children)

    def kill(self, name: str) -> None:
        child = self._children[name]
        if child.poll() is None:
            _signal_group(child.pid, signal.SIGKILL)
        self._reap(name, child.wait())

    def stop_all(self) -> None:
        names = list(reversed(self._children))
        self._stop([name for name in names if name not in self._servers], signal.SIGTERM)
        # On SIGTERM, PostgreSQL would wait for its clients.
        self._stop([name for name in names if name in self._servers], signal.SIGINT)

    def _stop(self, names: Sequence[str], signum: signal.Signals) -> None:
        """Signal the processes, wait for them, then kill their process groups."""
        children = {name: self._children[name] for name in names}
        for child in children.values():
            _signal_group(child.pid, signum)
        deadline = time.monotonic() + STOP_SECONDS
        for name, child in children.items():
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(max(0.0, deadline - time.monotonic()))
            _signal_group(child.pid, signal.SIGKILL)
            self._reap(name, child.wait())

    def _reap(self, name: str, code: int) -> int:
        del self._children[name]
        (self._pids / name).unlink(missing_ok=True)
        return code


def install_stop_signals(is_new_request: Callable[[], bool] = lambda: True) -> None:
    """Turn stop requests into exceptions, so that ``finally`` stops the children."""

    def stop(signum: int, frame: object) -> None:
        if is_new_request():
            code = 0 if signum == STOP_REQUEST else 128 + signum
            raise KeyboardInterrupt if signum == signal.SIGINT else SystemExit(code)

    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        signal.signal(signal.SIGINT, stop)
    for signum in (signal.SIGTERM, signal.SIGHUP, STOP_REQUEST):
        signal.signal(signum, stop)


def kill_one(folder: Path, name: str) -> bool:
    """Send SIGKILL to a process of a running demo. Return False if it is not running."""
    pid = _live_pid(folder / "pid" / name)
    _signal_group(pid, signal.SIGKILL)
    return pid is not None


def stop_leftovers(folder: Path, *, owner_too: bool = False) -> list[str]:
    """Stop leftover processes, or a running demo with ``owner_too``, and return their names."""
    stopped = []
    owner = _live_pid(folder / "pid" / OWNER)
    if owner_too and owner is not None:
        os.kill(owner, STOP_REQUEST)
        # The demo itself can wait twice: for its nodes, and then for its servers.
        if not wait_until(lambda: _live_pid(folder / "pid" / OWNER) is None, STOP_SECONDS * 3):
            os.kill(owner, signal.SIGKILL)
        stopped.append(OWNER)
    elif owner is not None:
        return []
    left = [file for file in sorted((folder / "pid").glob("*")) if _is_other(_live_pid(file))]
    for signum, seconds in ((signal.SIGTERM, STOP_SECONDS), (signal.SIGKILL, 2.0)):
        for pid_file in left:
            _signal_group(_live_pid(pid_file), signum)
        wait_until(lambda: not any(map(_live_pid, left)), seconds)
    for pid_file in (folder / "pid").glob("*"):
        pid_file.unlink()
    return stopped + [file.name for file in left]


def _is_other(pid: int | None) -> bool:
    return pid is not None and pid != os.getpid()


def _signal_group(pid: int | None, signum: signal.Signals) -> None:
    if pid is not None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if signum == signal.SIGKILL:
                with contextlib.suppress(OSError):
                    _kill_children(pid)
            os.killpg(pid, signum)


def _kill_children(pid: int) -> None:
    """Kill a parent's nodes, which have their own sessions and would drain if only it died."""
    os.killpg(pid, signal.SIGSTOP)  # Otherwise it would replace them.
    if Path("/proc/thread-self/children").exists():
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text()
    else:
        command = ["pgrep", "-P", str(pid)]
        children = subprocess.run(command, capture_output=True, text=True, check=False).stdout  # noqa: S603
    for child in children.split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(child), signal.SIGKILL)


def wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Poll ``condition`` until it is true. Return False on timeout."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def _write_pid_file(path: Path, pid: int) -> None:
    path.write_text(f"{pid} {_start_time(pid)}")


def _live_pid(pid_file: Path) -> int | None:
    """Return the file's pid if that same process is still running."""
    try:
        number, _, birth = pid_file.read_text().partition(" ")
    except OSError:
        return None
    if not number.isdigit() or not birth or _start_time(int(number)) != birth:
        return None
    return int(number)


def _start_time(pid: int) -> str:
    """Return the process's start time, or "" if it has exited."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return "" if fields[0] == "Z" else fields[19]
    except OSError:
        if Path("/proc/self/stat").exists():
            return ""
    command = ["ps", "-o", "lstart=", "-p", str(pid)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
    return result.stdout.strip()
