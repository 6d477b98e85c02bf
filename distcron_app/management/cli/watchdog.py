"""Kill the command of ``locked`` or ``runscheduler --with`` if the process that started it dies.

That process, the holder, runs this file as a script and keeps a pipe to it. The kernel closes the
pipe however the holder ends. The script imports only the standard library, so that it starts in
milliseconds.
"""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping

_DISMISSED = b"dismissed"
_IGNORED_SIGNALS = ("SIGTERM", "SIGINT", "SIGHUP")


class CommandWatchdog:
    """Starts and controls the watchdog process, from the process that runs the command.

    Start the command with ``environment``, then call ``watch()``.
    """

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        # This environment variable identifies the command's processes on Linux, even after they
        # have daemonized.
        marker = f"DISTCRON_LOCKED_{os.urandom(8).hex()}"
        self.environment = {**environment, marker: "1"}
        self._process = subprocess.Popen(  # noqa: S603
            [sys.executable, "-I", "-S", __file__, f"{marker}=1"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            bufsize=0,
            # Keep signals to the holder's process group from reaching the watchdog.
            start_new_session=True,
        )

    def watch(self, pid: int) -> None:
        """Tell the watchdog the pid of the command."""
        self._send(b"%d" % pid)

    def dismiss(self) -> None:
        """Spare the background processes of a command that exited normally."""
        self._send(_DISMISSED)

    def close(self) -> None:
        """End the watchdog. Unless it was dismissed, it first kills the command's processes."""
        self._process.communicate()

    def _send(self, word: bytes) -> None:
        assert self._process.stdin is not None  # noqa: S101
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(word + b"\n")


def _main(marker: bytes) -> None:
    for name in _IGNORED_SIGNALS:
        signal.signal(signal.Signals[name], signal.SIG_IGN)
    words = sys.stdin.buffer.read().split()
    if _DISMISSED in words:
        return
    # Suspend all processes before killing any, because a killed parent's children can no longer be
    # traced to it.
    stopped = set(map(int, words))
    _signal(stopped, signal.SIGSTOP)
    try:
        while found := _related(stopped, marker) - stopped:
            stopped |= found
            _signal(found, signal.SIGSTOP)
    finally:
        _signal(stopped, signal.SIGKILL)


def _related(known: set[int], marker: bytes) -> set[int]:
    """Return the processes that have the marker, or a parent or group leader in ``known``."""
    return {
        pid
        for pid, parent, group in _processes()
        if parent in known or group in known or marker in _read(pid, "environ").split(b"\0")
    }


def _processes() -> Iterator[tuple[int, ...]]:
    """Yield the pid, parent pid and process group of every process."""
    if _read(os.getpid(), "stat"):
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            if fields := _read(pid, "stat").rpartition(b")")[2].split():
                yield pid, int(fields[1]), int(fields[2])
        return
    listing = subprocess.check_output(["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="])
    for line in listing.splitlines():
        yield tuple(map(int, line.split()))


def _read(pid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return file.read()
    except OSError:
        return b""


def _signal(pids: set[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


if __name__ == "__main__":
    _main(sys.argv[1].encode())
