"""Release the ``lock()`` leases of stopped jobs, which would otherwise last for their TTL.

A worker reports each lease to its node's fork server, and later that it has cancelled its SQL
statements. The server decides whether the leases go to ``release()`` (see ``fork_server``). If a
report is lost, the lock simply expires.
"""

import contextlib
import json
import logging
import math
import os
from collections.abc import Iterable, Mapping
from typing import Any

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.locks.base import Lease
from distcron_app.locks.levels import part_backends

logger = logging.getLogger("distcron.locks")

# Only these backends need a release. File and database locks end with their process.
_EXPIRING_PARTS = frozenset({"redis", "redlock"})


def report_held(lease: Lease, level: str, hold_until: float) -> None:
    """Report a lease to the node's fork server, if its level uses Redis.

    ``hold_until`` is the monotonic time at which the lease's minimum hold ends.
    """
    if not _EXPIRING_PARTS.isdisjoint(get_config().levels.get(level, ())):
        sent = [lease.name, lease.owner_token, lease.expires_at]
        report = {"pid": os.getpid(), "lease": sent, "level": level, "hold_until": hold_until}
        _send(lease.owner_token, report)


def report_released(lease: Lease) -> None:
    _send(lease.owner_token, None)


def report_statements(event: str) -> None:
    """Report an event of this worker's ``StatementCanceller``."""
    _send(event, None)


def release(reports: Iterable[Mapping[str, Any]]) -> None:
    """Release the leases from ``report_held()``, respecting their minimum holds.

    A lock that has passed to another owner is left alone. Errors are logged, not raised.
    """
    for report in reports:
        name, owner_token, expires_at = report["lease"]
        lease = Lease(name=name, owner_token=owner_token, expires_at=expires_at)
        hold_ms = math.ceil((report["hold_until"] - Clock().monotonic()) * 1000)
        try:
            backends = part_backends(report["level"])
            for part in _EXPIRING_PARTS & backends.keys():
                if hold_ms > 0:
                    backends[part].release_after(lease, hold_ms)
                else:
                    backends[part].release([lease])
        except Exception as error:  # noqa: BLE001 - the lock expires, and the node must go on
            logger.warning("lock_release_failed name=%r error=%r", lease.name, str(error))


def _send(subject: str, report: Mapping[str, Any] | None) -> None:
    with contextlib.suppress(KeyError, OSError, ValueError):
        path, inode, worker = os.environ["DISTCRON_LOCK_PIPE"].split()
        # Only the worker reports, because nothing cancels the statements of a job's programs. A
        # detached program can outlive the server, and both pids may then have been reused.
        if int(worker) == os.getpid() and os.stat(path).st_ino == int(inode):
            line = json.dumps([int(worker), subject, report]) + "\n"
            with open(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as pipe:
                pipe.write(line.encode())
