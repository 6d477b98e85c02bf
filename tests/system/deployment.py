"""The shipped nginx and Supervisor configuration, running in a temporary folder."""

import contextlib
import http.client
import os
import shutil
import socket
import sqlite3
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

from project.demo.site import copy_nginx, make_certificate
from tests.services import free_port, wait_for
from tests.system.cluster import PATIENCE_SECONDS

ROOT = Path(__file__).resolve().parent.parent.parent
SERVER_NAME = "distcron.example.org"
METRICS_TOKEN = "a-token-for-prometheus"
SUPERVISORD = shutil.which("supervisord") or "/usr/bin/supervisord"
NGINX = shutil.which("nginx") or "/usr/sbin/nginx"

# An existing site with its own login and static files.
OTHER_SITE = """
include {folder}/nginx/http.conf;
server {{
    listen 127.0.0.1:{http_port};
    location / {{ return 200 "the other site"; }}
    location ~ /login/$ {{ return 200 "the other login"; }}
    include {folder}/nginx/subpath.conf;
}}
"""
SUPERVISOR_FRAME = """
[unix_http_server]
file={folder}/supervisor.sock
[supervisord]
nodaemon=true
logfile={folder}/supervisord.log
pidfile={folder}/supervisord.pid
[rpcinterface:supervisor]
supervisor.rpcinterface_factory = supervisor.rpcinterface:make_main_rpcinterface
[supervisorctl]
serverurl=unix://{folder}/supervisor.sock
[include]
files={folder}/distcron.conf
"""


class Deployment:
    """One host: nginx, and a Supervisor with the web server and a scheduler node."""

    def __init__(self, folder: Path, redis_url: str, prefix: str = "") -> None:
        self.folder = folder
        self.prefix = prefix
        self.http_port, self.https_port, self.web_port = free_port(), free_port(), free_port()
        self.database = folder / "db.sqlite3"
        self.environment = {
            "DJANGO_SETTINGS_MODULE": "project.settings",
            "DJANGO_SECRET_KEY": "a-long-enough-key-for-tests-" * 2,
            "DJANGO_ALLOWED_HOSTS": SERVER_NAME,
            "DJANGO_BEHIND_TLS": "1",
            "DJANGO_STATIC_ROOT": str(folder / "static"),
            "DATABASE_URL": f"sqlite://{self.database}",
            "REDIS_URL": redis_url,
            "WEB_BIND": f"127.0.0.1:{self.web_port}",
            "WEB_WORKERS": "1",
            "SCRIPT_NAME": prefix,
            "DISTCRON_METRICS_TOKEN": METRICS_TOKEN,
        }
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        """Install the copies and start both programs."""
        make_certificate(self.folder, f"DNS:{SERVER_NAME}")
        self._copy_nginx()
        self._copy_supervisor()
        self.manage("migrate", "--verbosity=0")
        self.manage("collectstatic", "--noinput", "--verbosity=0")
        self._spawn("supervisord", SUPERVISORD, "-n", "-c", str(self.folder / "supervisord.conf"))
        self._spawn("nginx", NGINX, "-c", str(self.folder / "nginx.conf"))
        wait_for(lambda: self._accepts(self.https_port), PATIENCE_SECONDS, "nginx")
        wait_for(lambda: self._accepts(self.web_port), PATIENCE_SECONDS, "gunicorn")
        wait_for(self.active_node, PATIENCE_SECONDS, "an active node")

    def start_behind_another_site(self) -> None:
        """Start nginx alone, with the site below a path of one that exists."""
        self._copy_nginx()
        site = OTHER_SITE.format(folder=self.folder, http_port=self.http_port)
        (self.folder / "nginx" / "distcron.conf").write_text(site)
        self._spawn("nginx", NGINX, "-c", str(self.folder / "nginx.conf"))
        wait_for(lambda: self._accepts(self.http_port), PATIENCE_SECONDS, "nginx")

    def stop(self) -> None:
        """Stop nginx, then Supervisor, which stops its programs."""
        for process in reversed(self._processes):
            process.terminate()
        for process in reversed(self._processes):
            process.wait(60)

    def manage(self, *arguments: str) -> str:
        """Run a management command of this deployment."""
        done = subprocess.run(
            [sys.executable, "manage.py", *arguments],
            cwd=ROOT,
            env={**os.environ, **self.environment},
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def supervisorctl(self, *arguments: str) -> str:
        """Run a command of supervisorctl and return what it prints."""
        command = ["supervisorctl", "-c", str(self.folder / "supervisord.conf"), *arguments]
        return subprocess.run(command, capture_output=True, text=True).stdout

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        """Read rows of the deployment's database."""
        with contextlib.closing(
            sqlite3.connect(self.database, timeout=PATIENCE_SECONDS)
        ) as connection:
            return connection.execute(sql).fetchall()

    def active_node(self) -> tuple[str, int] | None:
        """Return id and pid of the node that is active, if one is."""
        rows = self.query("SELECT id, pid FROM distcron_node WHERE state = 'active'")
        alive = [(node, pid) for node, pid in rows if Path(f"/proc/{pid}").exists()]
        return alive[0] if alive else None

    def get(
        self, path: str, *, tls: bool = True, client: str = "127.0.0.1", **headers: str
    ) -> http.client.HTTPResponse:
        """Request ``path`` from nginx with the server's name, and read the response."""
        return self._request("GET", path, tls=tls, headers=headers, client=client)

    def post(self, path: str) -> int:
        """Send an empty POST and return the status."""
        return self._request("POST", path, tls=True, headers={}).status

    def tls_version(self, version: ssl.TLSVersion) -> str | None:
        """Return the TLS version negotiated by a client limited to ``version``."""
        context = self._trusting_context()
        context.minimum_version = context.maximum_version = version
        with (
            socket.create_connection(("127.0.0.1", self.https_port), 5) as link,
            context.wrap_socket(link, server_hostname=SERVER_NAME) as secured,
        ):
            return secured.version()

    def _request(
        self,
        method: str,
        path: str,
        *,
        tls: bool,
        headers: dict[str, str],
        client: str = "127.0.0.1",
    ) -> http.client.HTTPResponse:
        port = self.https_port if tls else self.http_port
        link = http.client.HTTPConnection("127.0.0.1", port, timeout=60, source_address=(client, 0))
        link.connect()
        if tls:
            context = self._trusting_context()
            link.sock = context.wrap_socket(link.sock, server_hostname=SERVER_NAME)
        with contextlib.closing(link):
            link.request(method, path, headers={"Host": SERVER_NAME, **headers})
            reply = link.getresponse()
            reply.body = reply.read()
            return reply

    def _trusting_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=str(self.folder / "tls" / "fullchain.pem"))

    def _copy_nginx(self) -> None:
        copy_nginx(
            self.folder,
            http_port=self.http_port,
            https_port=self.https_port,
            web_port=self.web_port,
            prefix=self.prefix,
        )

    def _copy_supervisor(self) -> None:
        text = (ROOT / "deploy" / "supervisor" / "distcron.conf").read_text()
        for there, here in (
            ("user=distcron\n", ""),
            ("/etc/distcron/env", f"{self.folder}/env"),
            ("/srv/distcron/venv/bin/python", sys.executable),
            ("/srv/distcron/app", str(ROOT)),
            ("/var/log/distcron/", f"{self.folder}/"),
        ):
            assert there in text, there
            text = text.replace(there, here)
        (self.folder / "distcron.conf").write_text(text)
        frame = SUPERVISOR_FRAME.format(folder=self.folder)
        (self.folder / "supervisord.conf").write_text(frame)
        lines = [f"{name}='{value}'\n" for name, value in self.environment.items()]
        (self.folder / "env").write_text("".join(lines))

    def _spawn(self, name: str, *command: str) -> None:
        with open(self.folder / f"{name}.out", "ab") as log:
            self._processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def _accepts(self, port: int) -> bool:
        with contextlib.suppress(OSError):
            socket.create_connection(("127.0.0.1", port), 1).close()
            return True
        return False
