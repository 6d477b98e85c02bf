"""Check whether the nodes of another database use the same locks."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.locks.base import LockBackend, LockInfo, is_run_lock
from distcron_app.locks.levels import level_names, part_backends
from distcron_app.locks.project_files import files_directory
from distcron_app.queries.findings import WARNING, Finding
from distcron_app.queries.locks.foreign import CERTAIN_MS, foreign_locks, without_run
from distcron_app.queries.locks.types import SESSION_BACKENDS


def check_shared_locks(config: Config, clock: Clock) -> Iterator[Finding]:
    """Warn about each lock backend that holds run locks with no active run in this database.

    Such locks suggest that the nodes of another database use the same backend and namespace. This
    may block for two seconds per backend.
    """
    backends: dict[str, LockBackend] = {}
    # Ignore a backend that is misconfigured or unavailable, because other checks report it.
    for level in level_names(config):
        with contextlib.suppress(ConfigurationError):
            backends |= part_backends(level, config=config)
    for part in sorted(backends.keys() - SESSION_BACKENDS):
        with contextlib.suppress(LockUnavailable):
            if found := _foreign_locks(backends[part], clock):
                yield _finding(part, found, config)


def _foreign_locks(backend: LockBackend, clock: Clock) -> list[LockInfo]:
    suspects = without_run(info for info in backend.held() if is_run_lock(info.name))
    if not suspects:
        return []
    oldest_ms = max(info.age_ms or 0 for info in suspects.values())
    clock.wait(threading.Event(), max(0, CERTAIN_MS + 10 - oldest_ms) / 1000)
    return foreign_locks(backend, suspects)


def _finding(part: str, found: list[LockInfo], config: Config) -> Finding:
    return Finding(
        code="nodes.shared_locks",
        level=WARNING,
        subject=files_directory(config) if part == "file" else part,
        text=_("locks are held without an active run in this database, by: %s")
        % ", ".join(sorted({info.note or "?" for info in found})),
        consequence=_(
            "Either they have outlived their runs, as after a crash or failover, or another "
            "database uses the same locks, including those of lock() and locked. Runs at a strict "
            "lock level wait for them."
        ),
        fix=_("If this persists, give each database its own DISTCRON['NAMESPACE']."),
    )
