"""A RabbitMQ broker."""

import contextlib
import os
import signal
import socket
from pathlib import Path

from tests.services import HOST, free_port
from tests.services.base import Server


class RabbitServer(Server):
    """A RabbitMQ with one user, guest. It takes about 15 seconds to start."""

    def __init__(self) -> None:
        super().__init__("rabbitmq")
        self._ports = {"dist": free_port(), "epmd": free_port()}
        (self.folder / "plugins").write_text("[].")

    @property
    def url(self) -> str:
        """Return the URL of the default virtual host."""
        return f"amqp://guest:guest@{HOST}:{self.port}//"

    def command(self) -> list[str]:
        """Return the command line."""
        # The launcher on PATH would switch to the package's user.
        (program,) = Path("/usr/lib/rabbitmq/lib").glob("*/sbin/rabbitmq-server")
        return [str(program)]

    def environment(self) -> dict[str, str]:
        """Return variables that isolate the server from any system RabbitMQ."""
        return {
            "HOME": str(self.folder),
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(self._ports["epmd"]),
            "RABBITMQ_NODENAME": f"test-{self.port}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": HOST,
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(self._ports["dist"]),
            "RABBITMQ_MNESIA_BASE": str(self.folder / "data"),
            "RABBITMQ_LOG_BASE": str(self.folder / "logs"),
            "RABBITMQ_PID_FILE": str(self.folder / "pid"),
            "RABBITMQ_CONFIG_FILE": str(self.folder / "none"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": ("-kernel inet_dist_use_interface {127,0,0,1}"),
        }

    def answers(self) -> bool:
        """Return whether the server responds to the AMQP handshake."""
        with contextlib.suppress(OSError), socket.create_connection((HOST, self.port), 2) as link:
            link.sendall(b"AMQP\x00\x00\x09\x01")
            return bool(link.recv(1))
        return False

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Stop the server and its Erlang port mapper."""
        super().stop(how)
        ours = f"\0ERL_EPMD_PORT={self._ports['epmd']}\0".encode()
        for entry in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):
                if ours in b"\0" + entry.read_bytes():
                    os.kill(int(entry.parent.name), signal.SIGKILL)
