"""MariaDB and MySQL. ``.ci/install-mysql`` installs MySQL's programs."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pymysql

from tests.services import HOST, NotInstalled
from tests.services.base import Server, find_program

MYSQL_VERSIONS = ("8.4", "9")


class MariaServer(Server):
    """A MariaDB whose root has no password, with the database ``distcron``."""

    def __init__(self) -> None:
        super().__init__("mariadb")
        self._data = self.folder / "data"
        self._no_sync = ["--debug-no-sync", "--innodb-flush-method=nosync"]
        self._user = ["--user=root"] if os.geteuid() == 0 else []

    @property
    def url(self) -> str:
        """Return the URL of the database."""
        return f"mariadb://root@{HOST}:{self.port}/distcron"

    @contextlib.contextmanager
    def cursor(self) -> Iterator[Any]:
        """Provide a cursor on a new connection, with no database selected."""
        connection = pymysql.connect(
            host=HOST, port=self.port, user="root", password="", autocommit=True, connect_timeout=30
        )
        with connection, connection.cursor() as cursor:
            yield cursor

    def start(self) -> None:
        """Initialise the data directory if needed, start and wait for a response."""
        is_new = not self._data.exists()
        if is_new:
            self._initialise()
        super().start()
        if is_new:
            with self.cursor() as cursor:
                cursor.execute("CREATE DATABASE distcron")

    def command(self) -> list[str]:
        """Return the command line."""
        where = [f"--port={self.port}", f"--bind-address={HOST}", "--skip-log-bin"]
        where += [f"--socket={self.folder / 'socket'}", f"--pid-file={self.folder / 'pid'}"]
        # As Debian's own configuration; without it names outside latin1 are refused.
        where += ["--character-set-server=utf8mb4", "--collation-server=utf8mb4_general_ci"]
        program = [
            find_program("mariadbd"),
            "--no-defaults",
            f"--datadir={self._data}",
            *self._user,
        ]
        return [*program, *where, *self._no_sync]

    def answers(self) -> bool:
        """Return whether a connection is accepted."""
        try:
            with self.cursor():
                return True
        except pymysql.MySQLError:
            return False

    def _initialise(self) -> None:
        options = ["--skip-test-db", "--auth-root-authentication-method=normal", *self._user]
        program = [find_program("mariadb-install-db"), "--no-defaults", f"--datadir={self._data}"]
        subprocess.run([*program, *options, *self._no_sync], check=True, capture_output=True)


def maria_server() -> MariaServer:
    """Return a MariaDB to be used in ``with``."""
    return MariaServer()


class MySQLServer(MariaServer):
    """MySQL with an empty database ``distcron``, to be used in ``with``.

    The options only save time and memory. ``sql_mode``, the collation and the isolation
    level are MySQL's defaults.
    """

    def __init__(self, version="9"):
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        home = Path(os.environ.get("TEST_MYSQL_HOME") or cache / "distcron")
        self._prefix = home / f"mysql-{version}"
        if not (self._prefix / "empty-data").is_dir():
            raise NotInstalled(
                f"MySQL {version} is not installed in {self._prefix}. Run .ci/install-mysql."
            )
        self.version = version
        super().__init__()

    @property
    def url(self):
        """Return the URL of the database."""
        return f"mysql://root@{HOST}:{self.port}/distcron"

    def command(self):
        """Return the command line."""
        return [
            str(self._prefix / "bin" / "mysqld"),
            "--no-defaults",
            *self._user,
            f"--datadir={self._data}",
            f"--port={self.port}",
            f"--bind-address={HOST}",
            f"--socket={self.folder / 'socket'}",
            # MySQL's defaults; conda-forge builds 8.4 with utf8mb3 instead.
            "--character-set-server=utf8mb4",
            "--collation-server=utf8mb4_0900_ai_ci",
            "--mysqlx=OFF",
            "--skip-log-bin",
            "--performance-schema=OFF",
            "--innodb-flush-method=nosync",
            "--innodb-log-writer-threads=OFF",
            "--innodb-redo-log-capacity=32M",
        ]

    def close(self):
        """Discard the server without waiting for a clean shutdown."""
        if os.getpid() == self._owner_pid:
            self.stop(signal.SIGKILL)
        super().close()

    def _initialise(self):
        shutil.copytree(self._prefix / "empty-data", self._data)
