"""Serve the demo through Nginx with the shipped TLS configuration."""

import http.client
import os
import shutil
import socket
import ssl
import subprocess
from pathlib import Path

from project.demo.lock_backends import HOST, free_port
from project.demo.processes import START_SECONDS, Processes, wait_until

ROOT = Path(__file__).resolve().parent.parent.parent
PORT = 8443
_MAIN_CONFIG = """
daemon off;
{user}
pid {folder}/nginx.pid;
error_log {folder}/nginx-error.log;
events {{ worker_connections 64; }}
http {{
    include /etc/nginx/mime.types;
    access_log off;
    # Simulate a host that compresses every response.
    gzip on;
    gzip_proxied any;
    gzip_min_length 1;
    gzip_types text/css application/json;
    client_body_temp_path {folder}/temp-body;
    proxy_temp_path {folder}/temp-proxy;
    fastcgi_temp_path {folder}/temp-fastcgi;
    uwsgi_temp_path {folder}/temp-uwsgi;
    scgi_temp_path {folder}/temp-scgi;
    include {folder}/nginx/distcron.conf;
}}
"""


class NoSite(Exception):
    """Nginx cannot serve the demo."""


def start_site(processes: Processes, folder: Path, web_port: int) -> tuple[str, str]:
    """Start Nginx in front of gunicorn. Return the URL and a summary, or raise NoSite."""
    # /usr/sbin is usually only on root's PATH.
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None or shutil.which("openssl") is None:
        raise NoSite("nginx or openssl is not installed. On Debian: apt-get install nginx openssl")
    https_port, http_port = PORT if _is_free(PORT) else free_port(), free_port()
    make_certificate(folder, f"IP:{HOST}")
    copy_nginx(folder, http_port=http_port, https_port=https_port, web_port=web_port)
    site = folder / "nginx" / "distcron.conf"
    text = site.read_text().replace("distcron.example.org", HOST)
    # The shipped redirect assumes port 443.
    site.write_text(text.replace("https://$host$", f"https://$host:{https_port}$"))
    processes.start("nginx", [program, "-c", str(folder / "nginx.conf")])
    wait_until(
        lambda: not _is_free(https_port) or processes.exit_code("nginx") is not None, START_SECONDS
    )
    try:
        return f"https://{HOST}:{https_port}", _verify_site(folder, http_port, https_port)
    except (OSError, http.client.HTTPException) as error:
        raise NoSite(f"nginx is not responding ({error}); see {processes.log('nginx')}") from error


def make_certificate(folder: Path, name: str) -> None:
    """Write a self-signed certificate for a ``name`` such as ``DNS:example.org``."""
    (folder / "tls").mkdir(exist_ok=True)
    subprocess.run(  # noqa: S603 - the demo's own folder
        [
            *("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30"),
            *("-subj", f"/CN={name.partition(':')[2]}", "-addext", f"subjectAltName={name}"),
            *("-keyout", "tls/privkey.pem", "-out", "tls/fullchain.pem"),
        ],
        cwd=folder,
        check=True,
        capture_output=True,
    )


def copy_nginx(
    folder: Path, *, http_port: int, https_port: int, web_port: int, prefix: str = ""
) -> None:
    """Copy the shipped configuration into ``folder``, adapting its ports and paths."""
    (folder / "nginx").mkdir(exist_ok=True)
    for shipped in (ROOT / "nginx").glob("*.conf"):
        text = shipped.read_text()
        for old, new in (
            ("listen 80", f"listen {HOST}:{http_port}"),
            ("listen 443", f"listen {HOST}:{https_port}"),
            ("server 127.0.0.1:8000", f"server {HOST}:{web_port}"),
            ("/etc/nginx/distcron/", f"{folder}/nginx/"),
            ("/etc/distcron/", f"{folder}/"),
            ("/srv/distcron/", f"{folder}/"),
            ("location / {", f"location {prefix}/ {{"),
        ):
            text = text.replace(old, new)
        (folder / "nginx" / shipped.name).write_text(text)
    user = "user root;" if os.geteuid() == 0 else ""
    (folder / "nginx.conf").write_text(_MAIN_CONFIG.format(folder=folder, user=user))


def _verify_site(folder: Path, http_port: int, https_port: int) -> str:
    """Check TLS, the security headers and the redirect. Return a summary or raise NoSite."""
    context = ssl.create_default_context(cafile=str(folder / "tls" / "fullchain.pem"))
    secured = http.client.HTTPSConnection(HOST, https_port, timeout=10, context=context)
    secured.request("GET", "/login/")
    version = secured.sock.version()
    page = secured.getresponse()
    plain = http.client.HTTPConnection(HOST, http_port, timeout=10)
    plain.request("GET", "/")
    location = plain.getresponse().headers.get("Location", "")
    found = {
        "the login page": page.status == http.HTTPStatus.OK,
        "HSTS": bool(page.headers["Strict-Transport-Security"]),
        "CSP": "default-src 'none'" in page.headers.get("Content-Security-Policy", ""),
        "http → https": location.startswith("https://"),
    }
    missing = [name for name, passed in found.items() if not passed]
    if missing:
        raise NoSite(f"The nginx response lacks {', '.join(missing)}.")
    return f"{version}, {', '.join(found)}"


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((HOST, port)) != 0
