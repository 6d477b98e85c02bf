"""Temporary servers for the benchmarks, on free loopback ports.

    with RedisServer() as server:
        redis.Redis.from_url(server.url).ping()

Leaving the ``with`` block stops the server and deletes its directory.
"""

import contextlib
import os
import pwd
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

import psycopg
import pymysql
import redis

HOST = "127.0.0.1"
START_SECONDS = 60.0


class _Server:
    """A server process with a temporary directory."""

    # Not SIGTERM: PostgreSQL would wait for its clients.
    STOP = signal.SIGINT

    def __init__(self, kind: str) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix=f"distcron-bench-{kind}-"))
        self.port = _free_port()
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The pid of the main process, or 0 before it has started."""
        return 0 if self._process is None else self._process.pid

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start the server and wait until it is ready."""
        with open(self.folder / "log", "wb") as log:
            self._process = subprocess.Popen(
                self.command(), cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        until(self._is_ready_or_exited, START_SECONDS, f"{self.command()[0]} on port {self.port}")
        if self._process.poll() is not None:
            raise SystemExit((self.folder / "log").read_text())

    def stop(self) -> None:
        """Stop the server and delete its directory."""
        if self._process is not None:
            self._process.send_signal(self.STOP)
            self._process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)

    def command(self) -> list[str]:
        """Return the command line."""
        raise NotImplementedError

    def is_ready(self) -> bool:
        """Return whether the server accepts connections."""
        raise NotImplementedError

    def _is_ready_or_exited(self) -> bool:
        assert self._process is not None
        return self._process.poll() is not None or self.is_ready()


class RedisServer(_Server):
    """A redis-server without persistence."""

    def __init__(self) -> None:
        super().__init__("redis")

    @property
    def url(self) -> str:
        """Return the URL of database 0."""
        return f"redis://{HOST}:{self.port}/0"

    def command(self) -> list[str]:
        address = ["--bind", HOST, "--port", str(self.port), "--dir", str(self.folder)]
        return [_redis_program(), *address, "--save", "", "--appendonly", "no"]

    def is_ready(self) -> bool:
        with contextlib.suppress(redis.RedisError), redis.Redis.from_url(self.url) as client:
            return bool(client.ping())
        return False


class PostgresServer(_Server):
    """A PostgreSQL server with a ``distcron`` database and fsync on.

    ``logs_statements`` logs every statement, and ``counts_statements`` loads pg_stat_statements. If
    started by root, the server runs as the postgres user.
    """

    ANALYZE = "VACUUM ANALYZE distcron_schedule"
    # ``scale`` runs 100 nodes with two connections each.
    _SETTINGS = (
        "shared_buffers = 256MB",
        "max_connections = 250",
        "max_wal_size = 4GB",
        "track_commit_timestamp = on",
    )
    _COUNT_SETTINGS = ("shared_preload_libraries = pg_stat_statements",)
    _LOG_SETTINGS = (
        "logging_collector = on",
        "log_destination = csvlog",
        "log_directory = statements",
        "log_filename = one",
        "log_rotation_age = 0",
        "log_rotation_size = 0",
        "log_timezone = UTC",
        "log_statement = all",
    )

    def __init__(self, *, logs_statements: bool = False, counts_statements: bool = False) -> None:
        super().__init__("postgres")
        self._settings = [
            *self._SETTINGS,
            *(self._LOG_SETTINGS if logs_statements else ()),
            *(self._COUNT_SETTINGS if counts_statements else ()),
        ]
        self._data = self.folder / "data"

    @property
    def url(self) -> str:
        """Return the URL of the database."""
        return self.url_of("distcron")

    def url_of(self, database: str) -> str:
        """Return the URL of any of the server's databases."""
        return f"postgresql://postgres@{HOST}:{self.port}/{database}"

    @property
    def statements(self) -> Path:
        """Return the log of statements, in PostgreSQL's CSV format."""
        return self._data / "statements" / "one.csv"

    def start(self) -> None:
        """Initialize the cluster, start it and create the database."""
        if os.geteuid() == 0:
            owner = pwd.getpwnam("postgres")
            os.chown(self.folder, owner.pw_uid, owner.pw_gid)
        options = ["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C.UTF-8", "--no-sync"]
        subprocess.run(
            [*_as_postgres(), _postgres_program("initdb"), "-D", str(self._data), *options],
            check=True,
            cwd=self.folder,
            stdout=subprocess.DEVNULL,
        )
        with open(self._data / "postgresql.conf", "a") as file:
            file.write("\n".join([*self._settings, ""]))
        super().start()
        with self.connect("postgres") as connection:
            connection.execute("CREATE DATABASE distcron")

    def connect(self, database: str = "distcron") -> psycopg.Connection[Any]:
        """Return a new connection in autocommit, to be used in ``with``."""
        return psycopg.connect(self.url_of(database), autocommit=True, connect_timeout=30)

    def value(self, query: str, *parameters: object) -> Any:
        """Return the first value of the first row, or None if there are no rows."""
        with self.connect() as connection:
            row = connection.execute(query, parameters or None).fetchone()
        return row[0] if row else None

    def copy_database(self, source: str, copy: str) -> None:
        """Create or replace the database ``copy``. Nothing may be connected to ``source``."""
        with self.connect("postgres") as connection:
            connection.execute(f'DROP DATABASE IF EXISTS "{copy}" WITH (FORCE)')
            connection.execute(f'CREATE DATABASE "{copy}" TEMPLATE "{source}"')

    def command(self) -> list[str]:
        address = ["-h", HOST, "-p", str(self.port), "-k", str(self.folder)]
        return [*_as_postgres(), _postgres_program("postgres"), "-D", str(self._data), *address]

    def is_ready(self) -> bool:
        with contextlib.suppress(psycopg.OperationalError), self.connect("postgres"):
            return True
        return False


class MariaServer(_Server):
    """A MariaDB server with a ``distcron`` database. Every commit is synced to disk."""

    ANALYZE = "ANALYZE TABLE distcron_schedule"
    STOP = signal.SIGTERM

    def __init__(self) -> None:
        super().__init__("mariadb")
        self._data = self.folder / "data"
        self._user = ["--user=root"] if os.geteuid() == 0 else []

    @property
    def url(self) -> str:
        """Return the URL of the database."""
        return f"mariadb://root@{HOST}:{self.port}/distcron"

    def start(self) -> None:
        """Initialize the data directory, start the server and create the database."""
        options = ["--skip-test-db", "--auth-root-authentication-method=normal", *self._user]
        program = [_maria_program("mariadb-install-db"), "--no-defaults", f"--datadir={self._data}"]
        subprocess.run([*program, *options], check=True, capture_output=True)
        super().start()
        with self.connect("") as connection, connection.cursor() as cursor:
            cursor.execute("CREATE DATABASE distcron")

    def connect(self, database: str = "distcron") -> Any:
        """Return a new connection in autocommit and standard SQL, to be used in ``with``."""
        return pymysql.connect(
            host=HOST,
            port=self.port,
            user="root",
            database=database or None,
            autocommit=True,
            sql_mode="ANSI",
            connect_timeout=30,
        )

    def value(self, query: str) -> Any:
        """Return the first value of the first row, or None if there are no rows."""
        return _value(self, query)

    def command(self) -> list[str]:
        program = [_maria_program("mariadbd"), "--no-defaults", f"--datadir={self._data}"]
        address = [f"--port={self.port}", f"--bind-address={HOST}"]
        address += [f"--socket={self.folder / 'socket'}", f"--pid-file={self.folder / 'pid'}"]
        # Debian's default character set, and the same buffer size as PostgresServer.
        tuning = ["--character-set-server=utf8mb4", "--innodb-buffer-pool-size=256M"]
        # Schedules are copied by a recursive query.
        return [*program, *self._user, *address, *tuning, "--max-recursive-iterations=4294967295"]

    def is_ready(self) -> bool:
        with contextlib.suppress(pymysql.MySQLError), self.connect(""):
            return True
        return False


class SqliteFile:
    """A SQLite database. There is no server process, so ``pid`` is 0."""

    ANALYZE = "ANALYZE distcron_schedule"
    pid = 0

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="distcron-bench-sqlite-"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)

    @property
    def url(self) -> str:
        """Return the URL of the database."""
        return f"sqlite://{self.folder / 'db.sqlite3'}"

    def connect(self) -> contextlib.closing[sqlite3.Connection]:
        """Return a new connection in autocommit, to be used in ``with``."""
        file = self.folder / "db.sqlite3"
        return contextlib.closing(sqlite3.connect(file, timeout=60, isolation_level=None))

    def value(self, query: str) -> Any:
        """Return the first value of the first row, or None if there are no rows."""
        return _value(self, query)


Database = PostgresServer | MariaServer | SqliteFile


def _value(database: MariaServer | SqliteFile, query: str) -> Any:
    with database.connect() as connection, contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(query)
        row = cursor.fetchone()
    return row[0] if row else None


def server_versions() -> dict[str, str]:
    """Return the versions of the programs that most benchmarks start."""
    programs = {"redis-server": _redis_program(), "postgresql": _postgres_program("postgres")}
    return {name: _version(program) for name, program in programs.items()}


def mariadb_and_sqlite_versions() -> dict[str, str]:
    """Return the MariaDB and SQLite versions."""
    return {"mariadb": _version(_maria_program("mariadbd")), "sqlite": sqlite3.sqlite_version}


def _version(program: str) -> str:
    result = subprocess.run([program, "--version"], capture_output=True, text=True, check=True)
    match = re.search(r"\d+(?:\.\d+)+", result.stdout)
    return match[0] if match else result.stdout.strip()


def until(
    condition: Callable[[], object], seconds: float, what: str, *, pause_seconds: float = 0.02
) -> None:
    """Poll until the condition holds. On timeout, exit with a message that names ``what``."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"Timed out after {seconds:g} s waiting for {what}.")
        time.sleep(pause_seconds)


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return int(probe.getsockname()[1])


def _as_postgres() -> Sequence[str]:
    # setpriv execs the server, so signals reach it directly.
    if os.geteuid() != 0:
        return ()
    return ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")


def _redis_program() -> str:
    return _program("redis-server", [])


def _postgres_program(name: str) -> str:
    return _program(name, sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), reverse=True))


def _maria_program(name: str) -> str:
    return _program(name, [Path("/usr/sbin") / name])


def _program(name: str, fallbacks: Sequence[Path]) -> str:
    program = shutil.which(name) or next((str(path) for path in fallbacks if path.exists()), "")
    if not program:
        packages = "redis postgresql mariadb-server"
        raise SystemExit(f"{name} is not installed. On Debian: apt-get install {packages}")
    return program
