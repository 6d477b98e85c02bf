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

import collections
import contextlib
import gc
import json
import os
import select
import signal
import socket
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Literal

from distcron_app.workers import processes, worker_signals
from distcron_app.workers.fork_server.detached_processes import SparedProcesses
from distcron_app.workers.processes import ProcessTable

# Where a worker has its slots. dedicated: one, in its main thread. shared: one in each of its
# threads. loop: many, on an event loop.
type WorkerKind = Literal["dedicated", "shared", "loop"]
type WorkerMain = Callable[[WorkerKind, socket.socket], None]

# The environment variable that gives a spawned worker its kind, its socket's descriptor and its
# options.
SPAWN_VARIABLE = "DISTCRON_SPAWNED_WORKER"

TAIL_BYTES = 32_768
# Enough to empty a pipe with one read.
_READ_BYTES = 1024 * 1024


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
    except ProcessLookupError, PermissionError:
        with contextlib.suppress(ProcessLookupError):
            os.kill(worker, signum)


class ErrorPipes:
    """Keeps the end of each worker's standard error, on its way through the fork server.

    A process that cannot load the project never reaches distcron's code, so its standard error is
    the only record of the cause.
    """

    def __init__(self) -> None:
        # Maps each pipe's read end to its worker's pid. A pipe stays open while a detached process
        # holds it.
        self.workers: dict[int, int] = {}
        self._tails: dict[int, bytes] = {}

    def fork(self) -> int:
        """Like ``os.fork()``, but give the child a pipe as its standard error."""
        pipe, write_end = os.pipe()
        if pid := processes.fork():
            os.set_blocking(pipe, False)
            self.workers[pipe], self._tails[pid] = pid, b""
        else:
            os.dup2(write_end, 2)
        os.close(write_end)
        return pid

    def relay(self, readable: Iterable[int]) -> None:
        """Copy the contents of these pipes to standard error. Other descriptors are ignored."""
        for pipe in self.workers.keys() & readable:
            with contextlib.suppress(OSError):
                data, pid = os.read(pipe, _READ_BYTES), self.workers[pipe]
                if not data:
                    del self.workers[pipe]
                    os.close(pipe)
                elif pid in self._tails:
                    self._tails[pid] = (self._tails[pid] + data)[-TAIL_BYTES:]
                while data:
                    data = data[os.write(2, data) :]

    def take_tail(self, pid: int) -> str:
        """Return the last lines of a worker that has exited."""
        self.relay(self.workers)
        return tail_text(self._tails.pop(pid, b""))


def tail_text(tail: bytes) -> str:
    if len(tail) == TAIL_BYTES:
        # Drop the truncated first line. It could show part of a secret, which masking would not
        # find.
        tail = tail.partition(b"\n")[2]
    return tail.decode(errors="replace")


class HeldLocks:
    """The ``lock()`` leases that workers hold.

    A killed worker's locks are released only if all of its work has stopped. A database server
    keeps executing a statement after its client has died, so the worker must have cancelled its
    statements, which it does only when the node stops its job. All other locks last for their TTL.

    ``locks.orphans`` writes the reports to a pipe, which it opens through /proc, so only on Linux.
    Elsewhere, the server could not tell whether a job has left a process running.
    """

    def __init__(self) -> None:
        self._reports, self._write_end = os.pipe()
        os.set_blocking(self._reports, False)
        self._address = f"/proc/{os.getpid()}/fd/{self._write_end} {os.fstat(self._reports).st_ino}"
        # The locks that each live worker has reported, by its pid and then by owner token.
        self._held: dict[int, dict[str, dict[str, Any]]] = {}
        # The workers that have cancelled their statements.
        self._cancelled: set[int] = set()
        # The number of statements that each stopped worker has begun since, and not ended.
        self._statements = collections.Counter[int]()

    def fileno(self) -> int:
        return self._reports

    def connect_worker(self) -> None:
        """In a new worker, set DISTCRON_LOCK_PIPE to the address for its lock reports."""
        os.close(self._reports)
        os.close(self._write_end)
        os.environ["DISTCRON_LOCK_PIPE"] = f"{self._address} {os.getpid()}"

    def read_reports(self, workers: Collection[int]) -> None:
        # Each line is written atomically, and one read empties the pipe.
        with contextlib.suppress(BlockingIOError, ValueError):
            for line in os.read(self._reports, 1024 * 1024).splitlines():
                worker, subject, report = json.loads(line)
                if worker in workers:
                    self._note(worker, subject, report)

    def forget_if_programs_are_connected(self, worker: int) -> None:
        """Let a worker's locks expire if a process that it has started has a socket.

        That may be a database connection, whose statement will outlive the process. Call this
        before the worker's processes are signalled.
        """
        if self._held.get(worker):
            programs = ProcessTable(os.getpid()).started_by([worker])
            if any(map(_may_have_socket, programs)):
                del self._held[worker]

    def take(self, worker: int, has_survivors: Callable[[int], bool]) -> list[Any]:
        """Forget an exited worker, and return its locks if it is safe to release them.

        ``has_survivors`` gets the worker's pid, and says whether any of its processes is alive.
        """
        reports = list(self._held.pop(worker, {}).values())
        has_stopped = self._statements.pop(worker, 0) == 0 and worker in self._cancelled
        self._cancelled.discard(worker)
        return reports if reports and has_stopped and not has_survivors(worker) else []

    def _note(self, worker: int, subject: str, report: dict[str, Any] | None) -> None:
        """Record a report, whose ``subject`` is an owner token or a ``StatementEvent``."""
        if report is not None:
            self._held.setdefault(worker, {})[subject] = report
        elif subject == "cancelled":
            self._cancelled.add(worker)
        elif subject in ("began", "ended"):
            self._statements[worker] += 1 if subject == "began" else -1
        else:
            self._held.get(worker, {}).pop(subject, None)


def _may_have_socket(pid: int) -> bool:
    try:
        with os.scandir(f"/proc/{pid}/fd") as entries:
            # The standard streams can be sockets to the service manager's log.
            paths = [entry.path for entry in entries if int(entry.name) > 2]
        return any(os.readlink(path).startswith("socket:") for path in paths)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
