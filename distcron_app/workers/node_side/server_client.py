"""Start the fork server (see ``fork_server.server``), and send it the node's requests."""

import contextlib
import json
import os
import socket
from typing import Any

from distcron_app.platforms.origin import Invocation, python_command
from distcron_app.workers import processes
from distcron_app.workers.events import PoolBroken, UnsafeToFork
from distcron_app.workers.fork_safety import forking
from distcron_app.workers.fork_server.server import (
    Server,
    WorkerKind,
    WorkerMain,
    run_and_exit,
)
from distcron_app.workers.output import capture
lazy from distcron_app.locks.orphans import release as release_locks

_SERVER_EXITED = "The workers' fork server exited. Restart the node."
# This code lets the fork server skip the __init__.py of its parent packages. They import Django,
# which would take 20 MB that the server does not need.
_EMPTY_PACKAGES = """from importlib.util import find_spec, module_from_spec
for name in "distcron_app", "distcron_app.workers":
    sys.modules[name] = module_from_spec(find_spec(name))
"""


def fork_server(main: WorkerMain) -> ForkServerClient:
    """Fork a fork server whose workers call ``main``.

    Raise UnsafeToFork if it exits before it is ready.
    """
    ours, theirs = _control_sockets()

    def work(kind: WorkerKind, link: socket.socket) -> None:
        forking.renew_shared_state()
        main(kind, link)
        # A fork exits with os._exit(), because it must not unwind the node's stack. It therefore
        # performs the interpreter's exit steps itself.
        forking.join_threads()
        forking.run_exit_handlers()

    def serve() -> None:
        forking.detach_from_node(keep=theirs.fileno())
        capture.install()  # Install the output capture once here, instead of in every worker.
        theirs.sendall(b"\n")
        Server(theirs, work).serve()

    forking.flush_buffers()
    pid = processes.fork()
    if pid == 0:
        ours.close()
        run_and_exit(serve)
    theirs.close()
    if not ours.recv(1):
        ours.close()
        os.waitpid(pid, 0)
        raise UnsafeToFork("a fork that exits at once")
    return ForkServerClient(pid, ours)


def spawn_server(
    command: Invocation, options: Any, *, keeps_errors: bool = False
) -> ForkServerClient:
    """Start a fork server whose workers execute ``command``.

    With ``keeps_errors``, it reports the end of a worker's standard error with its exit.
    """
    ours, theirs = _control_sockets()
    with theirs:
        theirs.set_inheritable(True)
        worker = [command.arguments, command.directory, options]
        request = json.dumps([theirs.fileno(), *worker, keeps_errors])
        arguments = [*python_command(Server.__module__, "serve_spawned", _EMPTY_PACKAGES), request]
        return ForkServerClient(os.posix_spawn(arguments[0], arguments, command.environment), ours)


def _control_sockets() -> tuple[socket.socket, socket.socket]:
    pair = socket.socketpair()
    for end in pair:
        end.setblocking(True)  # Override any socket.setdefaulttimeout().
    return pair


class ForkServerClient:
    """The node's connection to the fork server.

    ``spawn`` and ``receive`` raise PoolBroken if the server has exited.
    """

    def __init__(self, pid: int, control: socket.socket) -> None:
        self.pid = pid
        self.is_alive = True
        self._control = control
        self._buffer = b""

    def fileno(self) -> int:
        return self._control.fileno()

    @property
    def is_closed(self) -> bool:
        return self.fileno() < 0

    def spawn(self, kind: WorkerKind) -> socket.socket:
        """Request a worker and return its socket. Pids arrive later, in the order of requests."""
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                socket.send_fds(self._control, [_request(spawn=kind)], [theirs.fileno()])
        except OSError as error:
            ours.close()
            self.is_alive = False
            raise PoolBroken(_SERVER_EXITED) from error
        return ours

    def send_signal(self, pid: int, signum: int) -> None:
        with contextlib.suppress(OSError):  # the next receive() notices that the server has exited
            self._control.sendall(_request(pid=pid, signal=signum))

    def receive(self) -> list[dict[str, Any]]:
        """Return messages about started and exited workers, and release the exited ones' locks.

        Blocks unless there is data.
        """
        try:
            data = self._control.recv(65536)
        except ConnectionError:
            data = b""  # the server exited with unread requests
        if not data:
            self.is_alive = False
            raise PoolBroken(_SERVER_EXITED)
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        messages = [json.loads(line) for line in lines]
        for message in messages:
            if "locks" in message:
                release_locks(message["locks"])
        return [message for message in messages if "locks" not in message]

    def close(self) -> bool:
        """Wait for the server to kill its workers and exit; return False if it died before."""
        with contextlib.suppress(OSError, PoolBroken):
            self._control.shutdown(socket.SHUT_WR)
            while True:
                # Keep reading, because receive() releases the locks of the killed workers.
                self.receive()
        self._control.close()
        try:
            _pid, status = os.waitpid(self.pid, 0)
        except ChildProcessError:
            return True
        return status == 0


def _request(**fields: object) -> bytes:
    return json.dumps(fields).encode() + b"\n"
