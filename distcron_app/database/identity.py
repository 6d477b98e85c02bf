"""Identify distcron's database, whatever its address, and distinguish it from its copies."""

import os

from django.db import DatabaseError

from distcron_app.database.connection import atomic, connection
from distcron_app.database.error_kinds import is_outage, is_rejection

# Identify a server by its start time, because nothing stored tells it from a copy. A copy has the
# same data, and a server on a copied disk even has the same server id.
SERVER_SQL = {
    "postgresql": "extract(epoch FROM pg_postmaster_start_time())::text",
    # The high bits of UUID_SHORT() are the server's id and start time.
    "mysql": "CONCAT_WS(' ', @@hostname, @@port, UUID_SHORT() >> 24)",
}
_DATABASE_SQL = {"postgresql": "current_database()", "mysql": "DATABASE()"}
# Values that a table keeps for life, and that differ in another database of the same server.
_STORAGE_SQL = {
    "postgresql": """SELECT oid, %s::regclass::oid FROM pg_database
                     WHERE datname = current_database()""",
    "mysql": """SELECT UNIX_TIMESTAMP(create_time) FROM information_schema.tables
                WHERE table_schema = DATABASE() AND table_name = %s""",
}
READ_ONLY_SQL = {
    "postgresql": "current_setting('transaction_read_only')::bool",
    # Compare read_only as text, because a server may report a name instead of a number.
    "mysql": "CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only",
}


def primary_identity() -> str:
    """Return the connected server's identity, or "" if it is read-only. Not for SQLite."""
    vendor = connection.vendor
    with connection.cursor() as cursor:
        try:
            cursor.execute(f"SELECT {SERVER_SQL[vendor]}, {READ_ONLY_SQL[vendor]}")
        except DatabaseError as error:
            if not is_rejection(error):
                raise
            return "unknown"  # a compatible server that lacks one of the functions
        server, is_read_only = cursor.fetchone()
    return "" if is_read_only else str(server)


def database_identity() -> list[str]:
    """Return values that identify the database: the same for all clients until it restarts."""
    with connection.cursor() as cursor:
        if (vendor := connection.vendor) in SERVER_SQL:
            cursor.execute(f"SELECT {_DATABASE_SQL[vendor]}, {SERVER_SQL[vendor]}")
            return [str(value) for value in cursor.fetchone()]
        cursor.execute("PRAGMA database_list")
        path = cursor.fetchone()[2]
    if not os.path.exists(path):  # an in-memory database, which belongs to this process
        return [str(os.getpid())]
    file = os.stat(path)
    return [str(file.st_dev), str(file.st_ino)]


def database_address() -> list[str]:
    """Return the settings with which this process finds the database."""
    given = connection.settings_dict
    values = [given["HOST"], given["PORT"], given["NAME"], given["OPTIONS"].get("service", "")]
    return [str(value) for value in values]


def cluster_identity() -> str:
    """Return the PostgreSQL cluster's id, or "" if there is none that this role may read."""
    if connection.vendor == "postgresql":
        # New clusters assign the same OIDs, and two Compose projects have the same host name.
        try:
            with atomic(writes=False), connection.cursor() as cursor:
                cursor.execute("SELECT system_identifier FROM pg_control_system()")
                return str(cursor.fetchone()[0])
        except DatabaseError as error:
            if is_outage(error):  # Otherwise the server withholds the function from this role.
                raise
    return ""


def storage_identity(table: str) -> list[str]:
    """Return values that last through restarts, and differ in a copy from a dump or of a file."""
    if connection.vendor not in _STORAGE_SQL:
        return database_identity()[-1:]  # The file's device number can change at a reboot.
    with connection.cursor() as cursor:
        cursor.execute(_STORAGE_SQL[connection.vendor], [table])
        return [str(value) for value in cursor.fetchone()]
