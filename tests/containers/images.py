"""Stand-ins for the images that the recipes name, so that the tests need no registry.

They share one Debian 13 file system, which has PostgreSQL 17, Redis and nginx. Python comes from
conda-forge. Both are cached with the wheels that builds install, because a build has no network.
"""

import hashlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.docs import ROOT
from tests.hosts.environments import CONSTRAINTS

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "distcron/containers"
PACKAGES = "tzdata,netbase,tini,nginx,postgresql-17,redis-server"
PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()
BASE = "localhost/debian-stand-in"

PYTHON = """
RUN rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
COPY python /opt/python
COPY wheels /wheels
ENV PATH=/opt/python/bin:$PATH PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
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
    f"python:{PYTHON_VERSION}-slim-bookworm": PYTHON,
    "postgres:17-alpine": POSTGRES,
    "redis:7.4-alpine": "WORKDIR /data",
    "nginx:1.28-alpine": NGINX,
}


def load_stand_ins(engine, directory):
    root = _cached("debian", PACKAGES, _bootstrap)
    engine.docker("import", "--change=ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin", root, BASE)
    requirements = (ROOT / "requirements.txt").read_text() + CONSTRAINTS.read_text()
    python = _cached("python", PYTHON_VERSION + requirements, _download_python)
    for name, steps in STAND_INS.items():
        (directory / "Dockerfile").write_text(f"FROM {BASE}\n{steps}")
        options = (f"--file={directory}/Dockerfile", f"--tag=docker.io/library/{name}")
        engine.docker("build", *options, python if steps is PYTHON else directory)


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


def _download_python(path):
    """Fill the build context of the Python image."""
    create = [
        "micromamba",
        "create",
        "--yes",
        "--quiet",
        "--override-channels",
        "-c",
        "conda-forge",
    ]
    prefixes = ["--prefix", path / "python", "--relocate-prefix", "/opt/python"]
    subprocess.run([*create, *prefixes, f"python={PYTHON_VERSION}", "pip"], check=True)
    subprocess.run([sys.executable, "-m", "venv", path.with_name("venv")], check=True)
    pip = [path.with_name("venv") / "bin/pip", "download", "--only-binary=:all:"]
    files = ["-r", ROOT / "requirements.txt", "-c", CONSTRAINTS]
    subprocess.run([*pip, *files, "--dest", path / "wheels"], check=True)
