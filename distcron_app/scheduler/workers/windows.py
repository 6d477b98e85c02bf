"""The workers of a node on Windows, which is always a fresh node.

The node starts them itself. It needs no fork server, because their job objects end them with it.
"""

from __future__ import annotations

import collections
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.jobs.context import JobContext
from distcron_app.jobs.execution.runner import TRANSACTIONAL, Assignment
from distcron_app.jobs.output import capture
from distcron_app.lazy import resolve
from distcron_app.platforms import SIGKILL, windows
from distcron_app.platforms.origin import Invocation
from distcron_app.scheduler.workers.error_pipes import TAIL_BYTES, tail_text
from distcron_app.scheduler.workers.events import PoolBroken
from distcron_app.scheduler.workers.forkserver import join_threads
from distcron_app.scheduler.workers.fresh_worker import final_output
from distcron_app.scheduler.workers.server import SPAWN_VARIABLE, WorkerKind
from distcron_app.scheduler.workers.worker import Worker, WorkerOptions

_INTERRUPT_VARIABLE = "DISTCRON_INTERRUPT_EVENT"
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
        # The node keeps both ends. Otherwise, the worker's exit would reset the connection, and
        # Windows would discard the messages that the node has not read yet.
        self.ours, self.theirs = windows.socket_pair()
        self._offer = windows.SocketOffer()
        self._interrupt = windows.Interrupt()
        self._was_killed = False
        self._tail = b""
        request = {
            SPAWN_VARIABLE: json.dumps([kind, self._offer.handles, options]),
            _INTERRUPT_VARIABLE: str(self._interrupt.handle),
        }
        super().__init__(
            command.arguments,
            cwd=command.directory,
            handles=[*self._offer.handles, self._interrupt.handle],
            env={**command.environment, **windows.UTF8_OUTPUT, **request},
            bufsize=0,
            stdin=subprocess.DEVNULL,
            # Not the console: Python's streams for it break when their descriptors are captured.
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
        """Wait for the exit, kill what the worker has left, and return the message about it."""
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


class WindowsWorker(Worker):
    """Runs one job in its main thread, like ``FreshWorker``. SIGINT takes the place of SIGTERM."""

    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        super().__init__(link, options._replace(threads=1))
        self._connection_idle_seconds = 0
        self._was_stopped = False
        capture.dedicate_process()

    def _serve(self) -> None:
        capture.capture_descriptors()
        threading.Thread(target=self._read_commands, name="read", daemon=True).start()
        # It waits for "stop", which the node sends once it has the outcome.
        while (assignment := self._work.get()) is not None:
            self._run(assignment, self._contexts[assignment.run_id])

    def _run(self, assignment: Assignment, context: JobContext) -> None:
        if assignment.delivery == TRANSACTIONAL:
            resolve(self._options.transact)  # before the timeout begins
        signal.signal(signal.SIGINT, lambda *_signal: self._stop_job(context))
        handle = int(os.environ.pop(_INTERRUPT_VARIABLE))
        # A database driver returns, and lets the handler run, only if its statement is cancelled.
        windows.Interrupt.listen(handle, then=lambda: self._cancel_statements(context))
        if assignment.timeout_seconds is not None:
            self._events.send(["began", assignment.run_id, self._clock.monotonic()])
        outcome = self._execute(assignment)
        if outcome.state == "succeeded":
            join_threads()
        self._events.send(["retire"], self._ended_event(outcome))
        if assignment.memory_limit_mb is not None:
            note = _("The memory limit is not enforced on Windows.")
            capture.write(f"[{note}]\n")
        self._events.send(["final_output", final_output(context)])

    def _stop_job(self, context: JobContext) -> None:
        if not self._was_stopped:
            self._was_stopped = True
            self._cancel_statements(context)
            context.terminate("an interrupt")

    def _cancel_statements(self, context: JobContext) -> None:
        # Outside job code, the statement may be the commit of a transactional run.
        if context.is_in_job:
            self._statements.cancel_once()
