"""Distinguish this deployment's messages from those of others on the same Celery queue.

The sender is sent as a header of the message.
"""

from __future__ import annotations

import hashlib
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from distcron_app.conf import current_environment
from distcron_app.database.connection import connection
from distcron_app.database.identity import database_identity
from distcron_app.database.instants import database_now
from distcron_app.models import Node, Schedule

_HEADER = "distcron_sender"


class Sender(NamedTuple):
    """The node that sent a message.

    ``database`` is a digest of the address that the node connects to, which stays the same after a
    failover. ``identity`` is a digest of the identity that the database itself reports, which stays
    the same through a connection pooler.
    """

    environment: str
    database: str
    node_id: UUID
    sent_at: datetime
    identity: str

    @classmethod
    def of(cls, node_id: UUID) -> Sender:
        """Return the sender of a message that this process sends now. Two queries."""
        return cls(current_environment().name, _database(), node_id, database_now(), _identity())

    @classmethod
    def from_headers(cls, headers: Any) -> Sender | None:
        """Parse the sender header, or return None.

        Celery hides the header if a tracing library, such as Sentry's, has added nested headers.
        """
        try:
            environment, database, node_id, at, identity = headers[_HEADER].split(",")
            return cls(environment, database, UUID(node_id), datetime.fromisoformat(at), identity)
        except (AttributeError, KeyError, TypeError, ValueError):
            return None

    def headers(self) -> dict[str, str]:
        return {_HEADER: ",".join(map(str, self))}

    def is_in_this_environment(self) -> bool:
        """Return whether the sender is in this worker's environment, so its runs may start here.

        Finding the run in the database is not enough: a restored copy of the database can contain
        the same run with the same token.
        """
        name = current_environment().name
        if self.environment == name:
            return True
        # Unless schedules are restricted to environments, the name is only a label. The nodes and
        # workers of one database may then use different names, so compare the databases instead.
        is_binding = self.environment and name and Schedule.objects.are_restricted()
        return not is_binding and (self.database == _database() or self.identity == _identity())

    def is_in_this_database(self) -> bool:
        """Return whether the sender held a lease in this database when it sent. One query."""
        return Node.objects.filter(pk=self.node_id, expires_at__gte=self.sent_at).exists()


def _database() -> str:
    return _digest([str(connection.settings_dict[name]) for name in ("HOST", "PORT", "NAME")])


def _identity() -> str:
    return _digest(database_identity())


def _digest(values: list[str]) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]
