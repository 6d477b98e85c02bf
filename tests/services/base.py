"""The process and the directory that every server has."""

import atexit
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Self

from tests.services import NotInstalled, free_port, wait_for

# The ports of the servers that are suspended.
paused_ports: set[int] = set()
# An environment variable, set in the quick tier, which must pass with only Python installed.
BUNDLED_ONLY = "TEST_BUNDLED_SERVERS_ONLY"


class Server:
    """A server process with a temporary directory."""

    is_bundled = False

    def __init__(self, prefix: str) -> None:
        assert self.is_bundled or BUNDLED_ONLY not in os.environ, (
            f'{type(self).__name__} needs more than Python. Mark the test with tier("ci").'
        )
        self._owner_pid = os.getpid()
        self.port = free_port()
        self.folder = Path(tempfile.mkdtemp(prefix=f"distcron-{prefix}-"))
        self._process: subprocess.Popen[bytes] | None = None
        atexit.register(self.close)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """Return the process id of the running server."""
        assert self._process is not None, "The server is not running."
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Return whether it was started and not stopped."""
        return self._process is not None

    def start(self) -> None:
        """Start the server and wait until it responds. Restarts keep the port."""
        assert self._process is None, "The server is running already."
        with open(self.folder / "log", "ab") as log:
            self._process = subprocess.Popen(
                self.command(),
                cwd=self.folder,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env={**os.environ, **self.environment()},
            )
        process = self._process
        where = f"{type(self).__name__} on port {self.port}"
        wait_for(lambda: process.poll() is not None or self.answers(), 120, where)
        if process.poll() is not None:
            self._process = None
            raise AssertionError(f"{where} ended at once: {(self.folder / 'log').read_text()}")

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Send the signal ``how`` and wait for the exit, if the server is running."""
        if self._process is None:
            return
        paused_ports.discard(self.port)
        self._process.send_signal(how)
        # A suspended process only receives the signal when it resumes.
        self._process.send_signal(signal.SIGCONT)
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process = None

    def kill9(self) -> None:
        """Kill the server with SIGKILL."""
        self.stop(signal.SIGKILL)

    def pause(self) -> None:
        """Suspend the server. It accepts connections but never responds."""
        os.kill(self.pid, signal.SIGSTOP)
        paused_ports.add(self.port)

    def resume(self) -> None:
        """Resume a suspended server."""
        paused_ports.discard(self.port)
        os.kill(self.pid, signal.SIGCONT)

    def close(self) -> None:
        """Stop the server and remove its directory, unless this is a forked child."""
        if os.getpid() != self._owner_pid:
            return
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
        atexit.unregister(self.close)

    def command(self) -> list[str]:
        """Return the command line."""
        raise NotImplementedError

    def environment(self) -> dict[str, str]:
        """Return additional environment variables for the process."""
        return {}

    def answers(self) -> bool:
        """Return whether the server responds."""
        raise NotImplementedError


def find_program(name: str) -> str:
    # Debian installs servers in directories that are only on root's PATH.
    found = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin:/usr/local/sbin")
    if not found:
        raise NotInstalled(f"{name} is not installed.")
    return found
