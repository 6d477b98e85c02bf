"""Run the processes of a peer library."""

import contextlib
import io
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

from benchmarks.servers import until

ROOT = Path(__file__).resolve().parents[2]
END_SECONDS = 600.0
# django-celery-beat does not install with Django 6.1, so it has a virtualenv without distcron.
BEAT_PYTHON = str(ROOT / ".venv-beat/bin/python")


class Peer:
    """Runs Python subprocesses with the server URLs in their environment."""

    def __init__(
        self, root: Path = ROOT, python: str = sys.executable, /, **environment: str
    ) -> None:
        self._root = root
        self.python = python
        settings = {"DJANGO_SETTINGS_MODULE": "benchmarks.peers.settings"}
        self._environment = {**os.environ, **settings, **environment}
        self._processes: list[subprocess.Popen[bytes]] = []
        self._log: IO[bytes] = io.BytesIO()

    def run(self, arguments: list[str]) -> str:
        """Run a subprocess and return its output."""
        command = [self.python, *arguments]
        result = subprocess.run(
            command, cwd=self._root, env=self._environment, capture_output=True, text=True
        )
        if result.returncode:
            raise SystemExit(result.stderr)
        return result.stdout

    def cpu_seconds_of(self, arguments: list[str]) -> float:
        """Run a subprocess, and return the CPU time of it and its children."""
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        self.run(arguments)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    def call(self, module: str, function: str, argument: int) -> Any:
        """Call a function from this package in a subprocess and return its result."""
        code = (
            f"import json; from benchmarks.peers.{module} import {function}; "
            f"print(json.dumps({function}({argument})))"
        )
        return json.loads(self.run(["-c", code]))

    def migrate(self) -> None:
        self.run(["-m", "django", "migrate", "--run-syncdb", "--verbosity", "0"])

    @contextlib.contextmanager
    def running(self, *programs: list[str]) -> Iterator[None]:
        """Run programs until the end of the block."""
        with tempfile.TemporaryFile() as self._log:
            self._processes = [self._spawn(arguments) for arguments in programs]
            try:
                yield
            finally:
                for process in self._processes:
                    if process.poll() is None:
                        # The measurement is over, so a graceful shutdown is unnecessary.
                        os.killpg(process.pid, signal.SIGKILL)
                        process.wait()
                self._processes = []

    def _spawn(self, arguments: list[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [self.python, *arguments],
            cwd=self._root,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=self._log,
            start_new_session=True,
        )

    @property
    def pid(self) -> int:
        """The pid of the first running program."""
        return self._processes[0].pid

    def stop(self) -> None:
        """Stop the programs gracefully with SIGTERM."""
        for process in self._processes:
            process.terminate()
            process.wait()

    @property
    def pids(self) -> list[int]:
        """The pids of all running programs."""
        return [process.pid for process in self._processes]

    @property
    def output(self) -> str:
        """What the running programs have printed so far."""
        # Not seek(), which would also move the position at which they write.
        descriptor = self._log.fileno()
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")

    def check(self) -> None:
        """Exit if a subprocess has failed."""
        for process in self._processes:
            if process.poll():
                raise SystemExit(f"{process.args!r} failed:\n{self.output}")

    def until(self, condition: Callable[[], bool], name: str) -> None:
        """Wait for a condition. Exit if a subprocess fails first."""

        def holds_or_failed() -> bool:
            self.check()
            return condition()

        until(holds_or_failed, END_SECONDS, name)
