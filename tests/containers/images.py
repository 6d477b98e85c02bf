"""Stand-ins for the images that the recipes name, so that the tests need no registry.

They share one Debian 13 file system, which has Python 3.13, PostgreSQL 17, Redis and nginx. It is
cached with the wheels that the builds install, because a build has no network.
"""

import hashlib
import os
import subprocess
import tempfile
from pathlib import Path

from tests.docs import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "distcron/containers"
PACKAGES = (
    "python3,python3-pip,python-is-python3,tzdata,netbase,tini,nginx,postgresql-17,redis-server"
)
CONSTRAINTS = ROOT / "constraints/django6.1.txt"
BASE = "localhost/debian-stand-in"

PYTHON = """
RUN rm -f /usr/lib/python3*/EXTERNALLY-MANAGED /etc/apt/sources.list /etc/apt/sources.list.d/*
COPY . /wheels
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
"""
POSTGRES = """
ENV PATH=/usr/lib/postgresql/17/bin:/usr/bin PGDATA=/var/lib/postgresql/data
RUN install -d -o postgres -m 700 $PGDATA /run/postgresql
USER postgres
STOPSIGNAL SIGINT
CMD set -e; if [ ! -e $PGDATA/PG_VERSION ]; then \\
    echo "$POSTGRES_PASSWORD" > /tmp/password; \\
    initdb -U "$POSTGRES_USER" --pwfile /tmp/password -E UTF8; \\
    echo "CREATE DATABASE $POSTGRES_USER" | postgres --single postgres; \\
    echo "host all all all scram-sha-256" >> $PGDATA/pg_hba.conf; \\
  fi; exec postgres -c listen_addresses=*
"""
NGINX = """
RUN rm /etc/nginx/sites-enabled/default && ln -sf /dev/stderr /var/log/nginx/error.log
CMD ["nginx", "-g", "daemon off;"]
"""
STAND_INS = {
    "python:3.15-slim-bookworm": PYTHON,
    "postgres:17-alpine": POSTGRES,
    "redis:7.4-alpine": "WORKDIR /data",
    "nginx:1.28-alpine": NGINX,
}


def load_stand_ins(engine, directory):
    root = _cached("debian", PACKAGES, _bootstrap)
    engine.docker("import", "--change=ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin", root, BASE)
    requirements = (ROOT / "requirements.txt").read_text() + CONSTRAINTS.read_text()
    wheels = _cached("wheels", requirements, _download_wheels)
    for name, steps in STAND_INS.items():
        (directory / "Dockerfile").write_text(f"FROM {BASE}\n{steps}")
        options = (f"--file={directory}/Dockerfile", f"--tag=docker.io/library/{name}")
        engine.docker("build", *options, wheels)


def _cached(name, inputs, create):
    path = CACHE / f"{name}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}"
    if not path.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as directory:
            create(Path(directory, name))
            Path(directory, name).rename(path)
    return path


def _bootstrap(path):
    options = ["--variant=apt", "--format=tar", f"--include={PACKAGES}"]
    options += ["--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/doc/*"]
    subprocess.run(["unshare", "--mount", "mmdebstrap", *options, "trixie", path], check=True)


def _download_wheels(path):
    python = subprocess.check_output(["sh", ROOT / ".ci/install-python", "3.13"], text=True).strip()
    subprocess.run([python, "-m", "venv", path.with_name("venv")], check=True)
    pip = [path.with_name("venv") / "bin/pip", "download", "--only-binary=:all:"]
    files = ["-r", ROOT / "requirements.txt", "-c", CONSTRAINTS]
    subprocess.run([*pip, *files, "--dest", path], check=True)
