"""The fork server: starts workers on request, signals them and reports their exit.

It is either a fork of the node, which forks workers, or a new interpreter, which spawns them.
Requests are JSON lines on a control socket, with the worker's end of its link as a passed file
descriptor. Only the fork server signals workers: as their parent, it knows that a pid has not
been reused. A worker's exit is reported after everything it started has been killed, except for
the detached processes of successful runs (see ``detached_processes``).

If the node dies, the control socket closes and the fork server kills all workers. It leads its own
session, so that it survives a SIGKILL to the node's process group long enough to do so.

A new interpreter imports this module without Django, so it must need only the standard library.
"""

from __future__ import annotations

import contextlib
import gc
import json
import os
import select
import signal
import socket
import sys
from collections.abc import Callable, Mapping
from typing import Any, Literal

from distcron_app.scheduler.workers import processes, worker_signals
from distcron_app.scheduler.workers.fork_server.detached_processes import SparedProcesses
from distcron_app.scheduler.workers.fork_server.error_pipes import ErrorPipes
from distcron_app.scheduler.workers.fork_server.held_locks import HeldLocks

# shared: runs jobs in threads. loop: runs async jobs on a shared event loop. dedicated: runs one
# job at a time. own: runs one job and exits.
WorkerKind = Literal["shared", "loop", "dedicated", "own"]
WorkerMain = Callable[[WorkerKind, socket.socket], None]

# The environment variable that gives a spawned worker its kind, its socket's descriptor and its
# options.
SPAWN_VARIABLE = "DISTCRON_SPAWNED_WORKER"


def serve_spawned() -> None:
    descriptor, command, directory, options, keeps_errors = json.loads(sys.argv[1])

    def execute(kind: WorkerKind, link: socket.socket) -> None:
        link.set_inheritable(True)
        os.environ[SPAWN_VARIABLE] = json.dumps([kind, link.fileno(), options])
        if directory:
            os.chdir(directory)
        os.execv(command[0], command)  # noqa: S606

    run_and_exit(Server(socket.socket(fileno=descriptor), execute, keeps_errors=keeps_errors).serve)


def run_and_exit(body: Callable[[], None]) -> None:
    status = 1
    try:
        body()
        status = 0
    except BaseException:  # noqa: BLE001 - the last frame of a forked process
        sys.excepthook(*sys.exc_info())
    finally:
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(status)


class Server:
    """Serves one node until the node's end of the control socket closes."""

    def __init__(
        self, control: socket.socket, main: WorkerMain, *, keeps_errors: bool = False
    ) -> None:
        self._control = control
        self._main = main
        self._workers: set[int] = set()
        self._spared = SparedProcesses()
        self._locks = HeldLocks()
        self._errors = ErrorPipes()
        self._fork_process = self._errors.fork if keeps_errors else processes.fork
        self._buffer = b""
        # The sockets that came with spawn requests, in the same order.
        self._descriptors: list[int] = []
        self._wake_read, self._wake_write = os.pipe()
        os.set_blocking(self._wake_read, False)
        os.set_blocking(self._wake_write, False)

    def serve(self) -> None:
        # Keeps garbage collection in workers from copying the memory pages that they share.
        gc.freeze()
        worker_signals.ignore_stop_signals()
        os.setsid()
        processes.adopt_orphans()
        # As under cron, a job that asks for input gets end-of-file.
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        signal.set_wakeup_fd(self._wake_write)
        signal.signal(signal.SIGCHLD, worker_signals.do_nothing)
        sources = [self._control.fileno(), self._wake_read, self._spared.fileno()]
        sources.append(self._locks.fileno())
        while True:
            readable, _, _ = select.select([*sources, *self._errors.workers], [], [])
            self._errors.relay(readable)
            if self._wake_read in readable:
                with contextlib.suppress(BlockingIOError):
                    os.read(self._wake_read, 4096)
            self._spared.read_reports(self._workers)
            self._locks.read_reports(self._workers)
            self._report_ended()
            if self._control.fileno() in readable:
                data = self._receive()
                if not data:
                    self._kill_all()
                    return
                *lines, self._buffer = (self._buffer + data).split(b"\n")
                for line in lines:
                    self._handle(json.loads(line))

    def _receive(self) -> bytes:
        """Return the bytes of new requests, or nothing if the node has exited."""
        try:
            data, fds, _, _ = socket.recv_fds(self._control, 4096, 64)
        except ConnectionResetError:  # the node exited with unread messages
            return b""
        self._descriptors.extend(fds)
        return data

    def _handle(self, request: dict[str, Any]) -> None:
        if "spawn" in request:
            pid = self._fork(request["spawn"], self._descriptors.pop(0))
            self._workers.add(pid)
            self._spared.note_start(pid)
            self._send({"spawned": pid})
        elif request["pid"] in self._workers:
            self._signal(request["pid"], request["signal"])

    def _signal(self, worker: int, signum: int) -> None:
        self._locks.forget_if_programs_are_connected(worker)
        _signal_group(worker, signum)

    def _fork(self, kind: WorkerKind, descriptor: int) -> int:
        parent = os.getpid()
        pid = self._fork_process()
        if pid == 0:
            run_and_exit(lambda: self._run_worker(kind, descriptor, parent))
        os.close(descriptor)
        return pid

    def _run_worker(self, kind: WorkerKind, descriptor: int, parent: int) -> None:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        self._control.close()
        for inherited in (self._wake_read, self._wake_write, *self._descriptors):
            os.close(inherited)
        self._spared.connect_worker()
        self._locks.connect_worker()
        processes.become_worker(parent)
        os.set_inheritable(descriptor, False)
        self._main(kind, socket.socket(fileno=descriptor))

    def _report_ended(self) -> None:
        """Reap workers and adopted orphans."""
        with contextlib.suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = ended
                if pid in self._workers:
                    exit_code = os.waitstatus_to_exitcode(status)
                    killed = self._kill_leftovers({pid: exit_code})
                    report = {"ended": pid, "exit_code": exit_code, "killed": sorted(killed)}
                    self._send(report | {"stderr": self._errors.take_tail(pid)})

    def _kill_leftovers(self, exited: Mapping[int, int]) -> set[str]:
        """Kill the processes of exited workers, and orphans that belong to no live worker.

        ``exited`` maps pids to exit codes. Return the names of the killed programs.
        """
        self._spared.read_reports(self._workers)
        self._locks.read_reports(self._workers)
        for pid, exit_code in exited.items():
            self._workers.remove(pid)
            self._spared.note_exit(pid, exit_code)
            self._locks.forget_if_programs_are_connected(pid)

        def find() -> tuple[processes.ProcessTable, set[int]]:
            table = processes.ProcessTable(os.getpid(), skip=self._workers)
            in_use = {os.getpid(), *self._workers, *table.started_by(self._workers)}
            found = (table.descendants([os.getpid()]) - in_use) | table.started_by(exited)
            return table, found - self._spared.among(table)

        sessions = {pid: self._spared.take_sessions(pid) for pid in exited}

        def has_survivors(worker: int) -> bool:
            table, unkillable = find()
            spared = table.started_by([worker]) | table.in_sessions(sessions[worker])
            return bool(unkillable or spared)

        killed = processes.kill_named(find) or set()
        # Send the dead workers' locks to the node, which releases them. Do so before reporting the
        # exit, so that they are free when a run is repeated.
        locks = [each for pid in exited for each in self._locks.take(pid, has_survivors)]
        if locks:
            self._send({"locks": locks})
        return killed

    def _send(self, message: Mapping[str, object]) -> None:
        # If the node has exited, the next read of the control socket detects that.
        with contextlib.suppress(OSError):
            self._control.sendall(json.dumps(message).encode() + b"\n")

    def _kill_all(self) -> None:
        for pid in self._workers:
            self._signal(pid, signal.SIGKILL)
        statuses = dict(os.waitpid(pid, 0) for pid in self._workers)
        self._kill_leftovers({pid: os.waitstatus_to_exitcode(statuses[pid]) for pid in statuses})
        self._report_ended()


def _signal_group(worker: int, signum: int) -> None:
    try:
        os.killpg(worker, signum)
    # The worker has no process group yet, or has exited.
    except (ProcessLookupError, PermissionError):
        with contextlib.suppress(ProcessLookupError):
            os.kill(worker, signum)
