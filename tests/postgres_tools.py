"""PostgreSQL's client programs, and a streaming replica of a private server."""

import os
import shutil
import subprocess

from tests.services import PostgresCluster, _postgres_programs


def tool_directory():
    return (_postgres_programs() / "initdb").resolve().parent


def run_tool(name, *arguments):
    """Run a program of the server's version, such as pg_dump, and require it to succeed."""
    result = subprocess.run([tool_directory() / name, *arguments], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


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
