"""PostgreSQL, its streaming replica, its client programs and PgBouncer."""

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import psycopg

from tests.processes import is_running
from tests.services import HOST, NotInstalled, wait_for
from tests.services.base import Server, find_program
from tests.services.versions import check_version


class PostgresCluster(Server):
    """A private PostgreSQL cluster with the database ``distcron``, by default without fsync.

    ``settings`` are lines of postgresql.conf. As root it runs as the user postgres.
    """

    def __init__(self, *settings: str) -> None:
        super().__init__("postgres")
        self._data = self.folder / "data"
        self._settings = settings

    @property
    def dsn(self) -> str:
        """Return the URL of the database."""
        return f"postgres://postgres@{HOST}:{self.port}/distcron"

    url = dsn

    def connect(self, database: str = "distcron") -> psycopg.Connection[Any]:
        """Return a new connection in autocommit, to be used in ``with``."""
        return psycopg.connect(
            host=HOST,
            port=self.port,
            user="postgres",
            dbname=database,
            autocommit=True,
            connect_timeout=30,
        )

    def start(self) -> None:
        """Initialise the cluster if needed, start it and wait until it responds."""
        is_new = not self._data.exists()
        if is_new:
            self._initialise()
        # A killed server leaves its pid file; no other server uses this folder.
        (self._data / "postmaster.pid").unlink(missing_ok=True)
        super().start()
        check_version(self.url)
        if is_new:
            with self.connect("postgres") as connection:
                connection.execute("CREATE DATABASE distcron")

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """Shut down fast (SIGINT), smart (SIGTERM), or at once (SIGQUIT)."""
        super().stop(how)

    def kill9(self) -> None:
        """Kill all server processes. Surviving children would briefly block the next start."""
        children = _children(self.pid)
        super().kill9()
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        wait_for(
            lambda: not any(map(is_running, children)), what="the end of the server's children"
        )

    def restart(self, *, immediate: bool = False) -> None:
        """Restart; ``immediate`` leaves the recovery to the next start."""
        self.stop(signal.SIGQUIT if immediate else signal.SIGINT)
        self.start()

    def terminate_backends(self) -> int:
        """Terminate all other connections and return their number."""
        with self.connect("postgres") as connection:
            rows = connection.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
                "WHERE pid <> pg_backend_pid() AND backend_type = 'client backend'"
            ).fetchall()
        return len(rows)

    def command(self) -> list[str]:
        """Return the command line."""
        return [
            *_as_postgres(),
            str(_postgres_programs() / "postgres"),
            *("-D", str(self._data), "-p", str(self.port), "-h", HOST, "-k", str(self.folder)),
        ]

    def answers(self) -> bool:
        """Return whether a connection is accepted."""
        try:
            self.connect("postgres").close()
        except psycopg.OperationalError:
            return False
        return True

    def _initialise(self) -> None:
        program = str(_postgres_programs() / "initdb")
        if os.geteuid() == 0:
            owner = pwd.getpwnam("postgres")
            os.chown(self.folder, owner.pw_uid, owner.pw_gid)
        options = ["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C.UTF-8", "--no-sync"]
        subprocess.run(
            [*_as_postgres(), program, "-D", str(self._data), *options],
            check=True,
            capture_output=True,
            cwd=self.folder,
        )
        with open(self._data / "postgresql.conf", "a") as file:
            file.write("\n".join(["shared_buffers = 32MB", "fsync = off", *self._settings, ""]))


def postgres_cluster(*settings: str) -> PostgresCluster:
    """Return a PostgreSQL to be used in ``with``."""
    return PostgresCluster(*settings)


class PostgresReplica(PostgresCluster):
    """A hot standby that applies the primary's commits after ``delay``, such as "2s"."""

    def __init__(self, primary, *, delay):
        super().__init__()
        options = ["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
        run_tool("pg_basebackup", f"--dbname={primary.url}", f"--pgdata={self._data}", *options)
        with open(self._data / "postgresql.conf", "a") as file:
            file.write(f"recovery_min_apply_delay = '{delay}'\n")
        if os.geteuid() == 0:
            for path in (self.folder, *self.folder.rglob("*")):
                shutil.chown(path, "postgres", "postgres")


class PgBouncer(Server):
    """A PgBouncer in front of all databases of the PostgreSQL on ``target_port``.

    ``pool_mode`` is session or transaction, ``settings`` are further lines of its file. As
    root it runs as the user postgres.
    """

    def __init__(self, target_port: int, *settings: str, pool_mode: str) -> None:
        super().__init__("pgbouncer")
        (self.folder / "users").write_text('"postgres" ""\n')
        (self.folder / "pgbouncer.ini").write_text(
            "[databases]\n"
            f"* = host={HOST} port={target_port}\n"
            "[pgbouncer]\n"
            f"listen_addr = {HOST}\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = {self.folder / 'users'}\n"
            + "\n".join([f"pool_mode = {pool_mode}", *settings, ""])
        )

    @property
    def url(self) -> str:
        """Return the URL of the database ``distcron``."""
        return f"postgres://postgres@{HOST}:{self.port}/distcron"

    def start(self) -> None:
        """Make the files readable by PgBouncer's user, and start it."""
        if os.geteuid() == 0:
            owner = pwd.getpwnam("postgres")
            for path in (self.folder, *self.folder.iterdir()):
                os.chown(path, owner.pw_uid, owner.pw_gid)
        super().start()

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Stop at once; SIGINT would wait for the clients."""
        super().stop(how)

    def command(self) -> list[str]:
        """Return the command line."""
        return [*_as_postgres(), find_program("pgbouncer"), str(self.folder / "pgbouncer.ini")]

    def answers(self) -> bool:
        """Return whether a connection is accepted."""
        try:
            psycopg.connect(self.url, connect_timeout=30).close()
        except psycopg.OperationalError:
            return False
        return True


def pgbouncer(target_port: int, *settings: str, pool_mode: str) -> PgBouncer:
    """Return a PgBouncer to be used in ``with``."""
    return PgBouncer(target_port, *settings, pool_mode=pool_mode)


def tool_directory():
    return (_postgres_programs() / "initdb").resolve().parent


def run_tool(name, *arguments):
    """Run a program of the server's version, such as pg_dump, and require it to succeed."""
    result = subprocess.run([tool_directory() / name, *arguments], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def _as_postgres() -> Sequence[str]:
    # setpriv replaces itself by the server, so that signals reach it.
    if os.geteuid() != 0:
        return ()
    return ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")


def _postgres_programs() -> Path:
    found = shutil.which("initdb")
    if found:
        return Path(found).parent
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not installed:
        raise NotInstalled("PostgreSQL is not installed: no initdb on PATH or in /usr/lib.")
    return installed[-1].parent


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
