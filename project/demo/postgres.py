"""A private PostgreSQL server for the demo."""

import os
import pwd
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from project.demo.lock_backends import HOST, free_port
from project.demo.processes import START_SECONDS, Processes, wait_until

NAME = "postgres"


class NoDatabase(Exception):
    """PostgreSQL was requested but cannot be started."""


def find_programs() -> Path | None:
    """Return the directory of ``initdb`` and ``postgres``, which Debian keeps off the PATH."""
    found = shutil.which("initdb")
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return Path(found).parent if found else installed[-1].parent if installed else None


def start_postgres(processes: Processes, folder: Path) -> str:
    """Start a server with its data in ``folder`` and return its URL, or raise NoDatabase."""
    programs = find_programs()
    if programs is None:
        raise NoDatabase("PostgreSQL is not installed. On Debian: apt-get install postgresql")
    data, port = folder / "data", free_port()
    if not data.exists():
        _initialise(programs, folder, data)
    command = [*_as_postgres(), str(programs / "postgres"), "-D", str(data)]
    # TCP only: a Unix socket's path could be too long.
    options = ["-p", str(port), "-h", HOST, "-c", "unix_socket_directories="]
    # A killed server leaves its pid file; nobody else uses this folder.
    (data / "postmaster.pid").unlink(missing_ok=True)
    processes.start(NAME, [*command, *options], is_server=True)
    wait_until(lambda: _has_database(port) or processes.exit_code(NAME) is not None, START_SECONDS)
    if not _has_database(port):
        raise NoDatabase(f"PostgreSQL did not start; see {processes.log(NAME)}")
    return f"postgres://postgres@{HOST}:{port}/distcron"


def _initialise(programs: Path, folder: Path, data: Path) -> None:
    folder.mkdir(exist_ok=True)
    if os.geteuid() == 0:
        owner = pwd.getpwnam("postgres")
        os.chown(folder, owner.pw_uid, owner.pw_gid)
    done = subprocess.run(  # noqa: S603 - the demo's own folder
        [
            *_as_postgres(),
            *(str(programs / "initdb"), "-D", str(data), "-U", "postgres", "-A", "trust"),
            *("-E", "UTF8", "--locale=C.UTF-8"),
        ],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        shutil.rmtree(data, ignore_errors=True)
        raise NoDatabase(f"initdb failed: {done.stderr.strip()}")


def _has_database(port: int) -> bool:
    """Return whether the server is ready, creating the demo database if necessary."""
    import psycopg

    try:
        with psycopg.connect(
            host=HOST, port=port, user="postgres", dbname="postgres", autocommit=True
        ) as connection:
            found = connection.execute("SELECT 1 FROM pg_database WHERE datname = 'distcron'")
            if found.fetchone() is None:
                connection.execute("CREATE DATABASE distcron")
    except psycopg.OperationalError:
        return False
    return True


def _as_postgres() -> Sequence[str]:
    """Return a command prefix that drops root privileges, as PostgreSQL requires.

    It keeps the capability to read directories, because the demo may be under /root.
    """
    if os.geteuid() != 0:
        return ()
    enter = ("--inh-caps=-all,+dac_read_search", "--ambient-caps=-all,+dac_read_search")
    # setpriv execs the server, so signals reach it.
    return ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", *enter)
