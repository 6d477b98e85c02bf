"""Loopback SMTP and webhook servers, each running in a thread.

with mail_server() as server:
    ...
    assert server.messages[0]["Subject"] == "..."
"""

import json
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

__all__ = ["MailServer", "WebhookServer", "mail_server", "webhook_server"]


class _Threads(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


class MailServer:
    """An SMTP server. Set ``refusal`` to reject recipients with that reply."""

    def __init__(self) -> None:
        self.messages: list[EmailMessage] = []
        self.recipients: list[str] = []
        self.refusal = ""
        # Addresses that are refused while the others are accepted.
        self.busy: set[str] = set()
        # The server withholds its greeting until this is set.
        self.greets = threading.Event()
        self.greets.set()
        self.callers = 0
        outer = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                outer._talk(self.rfile, self.wfile)

        self._server = _Threads(("127.0.0.1", 0), Handler)
        self.port: int = self._server.server_address[1]

    @property
    def settings(self) -> dict[str, Any]:
        """Return the Django settings that send email to this server."""
        options = {"host": "127.0.0.1", "port": self.port}
        backend = "django.core.mail.backends.smtp.EmailBackend"
        return {"MAILERS": {"default": {"BACKEND": backend, "OPTIONS": options}}}

    def _talk(self, incoming: Any, outgoing: Any) -> None:
        self.callers += 1
        self.greets.wait(30)

        def say(text: str) -> None:
            outgoing.write(f"{text}\r\n".encode())

        say("220 here")
        for line in incoming:
            word = line.split()[0].upper() if line.split() else b""
            if word == b"RCPT" and self.refusal:
                say(self.refusal)
            elif word == b"RCPT" and any(f"<{each}>".encode() in line for each in self.busy):
                say("450 mailbox busy")
            elif word == b"RCPT":
                self.recipients.append(line.decode().split("<")[1].split(">")[0])
                say("250 yes")
            elif word == b"DATA":
                say("354 go on")
                text = b"".join(iter(incoming.readline, b".\r\n"))
                message = message_from_bytes(text, policy=policy.default)
                assert isinstance(message, EmailMessage)
                self.messages.append(message)
                say("250 taken")
            elif word == b"QUIT":
                say("221 bye")
                return
            else:
                say("250 yes")


class WebhookServer:
    """An HTTP server that responds to POSTs with ``status`` and ``answer``."""

    def __init__(self) -> None:
        self.posts: list[dict[str, Any]] = []
        self.bodies: list[bytes] = []
        self.headers: list[dict[str, str]] = []
        self.status = 200
        self.answer = b"ok"
        self.location = ""
        self.retry_after = ""
        self.response_headers: dict[str, str] = {}
        self.paths: list[str] = []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                outer.bodies.append(body)
                outer.headers.append(dict(self.headers))
                document = json.loads(body or b"{}")
                status, answer = outer.respond(self.path, document)
                outer.paths.append(self.path)
                outer.posts.append(document)
                self.send_response(status)
                for name, value in outer.response_headers.items():
                    self.send_header(name, value)
                if outer.retry_after:
                    self.send_header("Retry-After", outer.retry_after)
                if outer.location:
                    self.send_header("Location", outer.location)
                self.send_header("Content-Length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

            def log_message(self, *args: Any) -> None:
                """Suppress request logging."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}/hooks/T0P53CRET"

    def respond(self, path: str, document: dict[str, Any]) -> tuple[int, bytes]:
        """Return the status and body of the response."""
        return self.status, self.answer


@contextmanager
def mail_server() -> Iterator[MailServer]:
    """Serve mail until the end of the block."""
    server = MailServer()
    with _serving(server._server):
        yield server
        server.greets.set()


@contextmanager
def webhook_server(kind: type[WebhookServer] = WebhookServer) -> Iterator[WebhookServer]:
    """Serve webhooks until the end of the block."""
    server = kind()
    with _serving(server._server):
        yield server


@contextmanager
def _serving(server: socketserver.BaseServer) -> Iterator[None]:
    thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
