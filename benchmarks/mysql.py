"""A temporary MySQL server for the benchmarks, installed by ``.ci/install-mysql``."""

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

from benchmarks.nodes import ROOT
from benchmarks.servers import HOST, MariaServer

VERSION = "8.4"


class MySQLServer(MariaServer):
    """MySQL with a ``distcron`` database. Every commit is synced to disk.

    Its URL starts with ``mariadb://``, which selects the same Django backend.
    """

    def start(self) -> None:
        """Copy an empty data directory, start the server and create the database."""
        shutil.copytree(_installation() / "empty-data", self._data)
        super(MariaServer, self).start()  # without mariadb-install-db
        with self.connect("") as connection, connection.cursor() as cursor:
            cursor.execute("CREATE DATABASE distcron")

    def command(self) -> list[str]:
        return [
            str(_installation() / "bin" / "mysqld"),
            "--no-defaults",
            *self._user,
            f"--datadir={self._data}",
            f"--port={self.port}",
            f"--bind-address={HOST}",
            f"--socket={self.folder / 'socket'}",
            "--mysqlx=OFF",
            # MySQL's defaults; conda-forge builds 8.4 with utf8mb3 instead.
            "--character-set-server=utf8mb4",
            "--collation-server=utf8mb4_0900_ai_ci",
            "--innodb-buffer-pool-size=256M",
            # Schedules are copied by a recursive query.
            "--cte-max-recursion-depth=4294967295",
        ]


@functools.cache
def _installation() -> Path:
    """Install MySQL if it is missing, and return its directory."""
    subprocess.run([ROOT / ".ci" / "install-mysql", VERSION], check=True, stdout=sys.stderr)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return Path(os.environ.get("TEST_MYSQL_HOME") or cache / "distcron") / f"mysql-{VERSION}"
