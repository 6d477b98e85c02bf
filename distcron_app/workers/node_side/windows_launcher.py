"""Start and watch the workers of a node on Windows, which is always a fresh node.

The node starts the workers itself. No fork server is needed, because Windows job objects end the
workers when the node exits.
"""

import collections
import contextlib
import json
import socket
import subprocess
import sys
import threading
from typing import Any

from distcron_app.platforms import SIGKILL, windows
from distcron_app.platforms.origin import Invocation
from distcron_app.workers.events import PoolBroken
from distcron_app.workers.fork_server.server import (
    SPAWN_VARIABLE,
    TAIL_BYTES,
    WorkerKind,
    tail_text,
)
from distcron_app.workers.job_side.windows_worker import INTERRUPT_VARIABLE

# How long to wait for the last messages and output of a worker that has exited.
_LAST_READ_SECONDS = 2.0


class WindowsLauncher:
    """Takes the place of the fork server, with the same requests and messages."""

    def __init__(self, command: Invocation, options: Any) -> None:
        self._command, self._options = command, options
        self._workers: dict[int, _WorkerProcess] = {}
        self._reported: list[_WorkerProcess] = []
        self._messages: collections.deque[dict[str, Any]] = collections.deque()
        self._wakeup = windows.Wakeup()
        self.is_alive, self.is_closed = True, False

    def fileno(self) -> int:
        return self._wakeup.fileno()

    def spawn(self, kind: WorkerKind) -> socket.socket:
        try:
            worker = _WorkerProcess(self._command, kind, self._options)
        except OSError as error:
            raise PoolBroken(f"Cannot start a worker process: {error}") from error
        self._workers[worker.pid] = worker
        self._post({"spawned": worker.pid})
        threading.Thread(target=lambda: self._post(worker.watch()), daemon=True).start()
        return worker.ours

    def send_signal(self, pid: int, signum: int) -> None:
        if worker := self._workers.get(pid):
            worker.send_signal(signum)

    def receive(self) -> list[dict[str, Any]]:
        self._wakeup.clear()
        while self._reported:
            self._reported.pop().theirs.close()
        messages = [self._messages.popleft() for _message in range(len(self._messages))]
        self._reported = [self._workers.pop(each["ended"]) for each in messages if "ended" in each]
        for worker in self._reported:
            worker.end_link()
        return messages

    def close(self) -> bool:
        self.is_closed = True
        for worker in [*self._workers.values(), *self._reported]:
            worker.kill_group()
            worker.theirs.close()
        self._wakeup.close()
        return True

    def _post(self, message: dict[str, Any]) -> None:
        self._messages.append(message)
        self._wakeup.set()


class _WorkerProcess(windows.ProcessTree):
    def __init__(self, command: Invocation, kind: WorkerKind, options: Any) -> None:
        # The node keeps both ends of the worker's socket open. Otherwise, the worker's exit would
        # reset the connection, and Windows would discard the messages that the node has not read
        # yet.
        self.ours, self.theirs = windows.socket_pair()
        self._offer = windows.SocketOffer()
        self._interrupt = windows.Interrupt()
        self._was_killed = False
        self._tail = b""
        request = {
            SPAWN_VARIABLE: json.dumps([kind, self._offer.handles, options]),
            INTERRUPT_VARIABLE: str(self._interrupt.handle),
        }
        super().__init__(
            command.arguments,
            cwd=command.directory,
            handles=[*self._offer.handles, self._interrupt.handle],
            env={**command.environment, **windows.UTF8_OUTPUT, **request},
            bufsize=0,
            stdin=subprocess.DEVNULL,
            # Give the worker a pipe instead of the node's console. The worker redirects descriptors
            # 1 and 2 to capture a job's output, which breaks Python's console streams.
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def send_signal(self, signum: int) -> None:
        if signum != SIGKILL:
            self._interrupt.send()
        elif not self.has_exited():
            self._was_killed = True
            self.terminate_group()

    def watch(self) -> dict[str, Any]:
        """Wait for the exit, kill any remaining descendants, and return the "ended" message."""
        threading.Thread(target=self._offer.give, args=[self.theirs], daemon=True).start()
        relay = threading.Thread(target=self._relay_output, name="log", daemon=True)
        relay.start()
        code, names = self.wait(), sorted(self.descendant_names())
        self.kill_group()
        relay.join(_LAST_READ_SECONDS)
        if self._was_killed:
            code, names = -SIGKILL, []
        stderr = tail_text(self._tail)
        return {"ended": self.pid, "exit_code": code, "killed": names, "stderr": stderr}

    def end_link(self) -> None:
        """Make the pool's last read wait for the messages that are still on their way."""
        with contextlib.suppress(OSError):
            self.theirs.shutdown(socket.SHUT_WR)
            self.ours.settimeout(_LAST_READ_SECONDS)

    def _relay_output(self) -> None:
        assert self.process.stdout is not None  # noqa: S101
        decoder = windows.output_decoder()
        with self.process.stdout as pipe:
            while data := pipe.read(65_536):
                text = decoder.decode(data)
                self._tail = (self._tail + text.encode())[-TAIL_BYTES:]
                with contextlib.suppress(AttributeError, OSError, ValueError):
                    sys.stderr.write(text)
