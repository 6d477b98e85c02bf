"""Tell the default database from its copies, at whatever address it is reached."""

from __future__ import annotations

import os

from django.db import connection

# A copy has the same data, and a copied disk even the same server id. The start time differs.
_QUERIES = {
    "postgresql": "SELECT current_database(), extract(epoch FROM pg_postmaster_start_time())::text",
    # The high bits of UUID_SHORT() are the server's id and start time.
    "mysql": "SELECT DATABASE(), @@hostname, @@port, UUID_SHORT() >> 24",
}


def database_identity() -> list[str]:
    """Return values that all clients of the database share until its server restarts."""
    with connection.cursor() as cursor:
        if connection.vendor in _QUERIES:
            cursor.execute(_QUERIES[connection.vendor])
            return [str(value) for value in cursor.fetchone()]
        cursor.execute("PRAGMA database_list")
        path = cursor.fetchone()[2]
    if not os.path.exists(path):  # in memory
        return [str(os.getpid())]
    file = os.stat(path)
    return [str(file.st_dev), str(file.st_ino)]
