"""The lock files of a project that has not set ``LOCK_DIRECTORY``.

A project is identified by its database, because its directory can change with each release. The
locks of an SQLite database lie beside its file, like its journal, so every user and container that
can write to the database shares them. Other projects use the system user's lock directory, with a
digest of the database and the project's package in each file name. If a lock level has only
files, nothing else excludes holders, so the digest leaves out the server's address: processes can
reach one server under several, for example through a pooler.
"""

import contextlib
import hashlib
import os
import stat
from urllib.parse import quote, unquote, urlsplit

from django.conf import settings

from distcron_app.conf import Config
from distcron_app.database.connection import connection
from distcron_app.locks.file import FileLockBackend
from distcron_app.platforms import IS_POSIX, files

# The OPTIONS that can select a database if NAME is empty.
_NAME_OPTIONS = ("dbname", "database", "service", "read_default_file")


def project_backend(config: Config, note: str) -> FileLockBackend:
    """Return the file backend of these settings."""
    if config.lock_directory:
        return FileLockBackend(config.lock_directory, note=note)
    if database := sqlite_file():
        return _BesideDatabase(database, config, note)
    prefix = hashlib.sha256(ascii(_identity(config)).encode()).hexdigest()[:16]
    return FileLockBackend(config.lock_path, prefix=prefix, note=note)


def files_directory(config: Config) -> str:
    """Return the directory that has the lock files."""
    return config.lock_directory or os.path.dirname(sqlite_file()) or config.lock_path


def sqlite_file() -> str:
    """Return the real path of distcron's database, or "" unless it is an SQLite file."""
    name = os.fspath(connection.settings_dict["NAME"] or "")
    if connection.vendor != "sqlite" or not name or connection.is_in_memory_db():  # type: ignore[attr-defined]
        return ""
    return os.path.realpath(unquote(urlsplit(name).path) if name.startswith("file:") else name)


def _identity(config: Config) -> list[str]:
    database = connection.settings_dict
    names = [database["NAME"], *map(database["OPTIONS"].get, _NAME_OPTIONS)]
    # Hosted databases often have the same name, such as "postgres", so add the project's package.
    package, dot, _module = str(getattr(settings, "ROOT_URLCONF", "")).partition(".")
    identity = [connection.vendor, next(filter(None, names), ""), package if dot else ""]
    levels = dict(config.lock_levels).values()
    relies_on_files = any(set(parts) - {"memory"} == {"file"} for parts in levels)
    if not (config.has_chosen_locks or relies_on_files):
        # One server can have several addresses, but by default the database also excludes holders.
        identity += [database["HOST"], database["PORT"]]
    if connection.vendor == "sqlite":
        # The name of a database in memory is the same in every project.
        identity.append(getattr(settings, "BASE_DIR", None) or os.getcwd())
    return [str(part) for part in identity]


class _BesideDatabase(FileLockBackend):
    """Lock files with the directory, the owner and the permissions of an SQLite file."""

    def __init__(self, database: str, config: Config, note: str) -> None:
        directory, name = os.path.split(database)
        prefix = f"{name}-{quote(config.namespace, safe='')}"
        super().__init__(directory, prefix=prefix, note=note)
        self._database = database

    def _prepare(self) -> None:
        """Check nothing: whoever can write to this directory can also replace the database."""

    def _open(self, path: str, group: int | None) -> int | None:
        with contextlib.suppress(FileNotFoundError):
            return files.open_file(path, os.O_RDWR)
        try:
            fd = files.open_file(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        except FileExistsError:
            return None
        if IS_POSIX:
            # The database may not exist yet, and this user may not be in its group.
            with contextlib.suppress(OSError):
                stats = os.stat(self._database)
                os.fchmod(fd, stat.S_IMODE(stats.st_mode) & 0o666 | 0o600)
                os.fchown(fd, stats.st_uid if os.geteuid() == 0 else -1, stats.st_gid)
        return fd
