"""A private MySQL server for tests. ``.ci/install-mysql`` installs the programs."""

import os
import shutil
import signal
from pathlib import Path

from tests.services import HOST, MariaServer, NotInstalled

MYSQL_VERSIONS = ("8.4", "9")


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
