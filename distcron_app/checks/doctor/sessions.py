"""Check whether a PostgreSQL pooler lets a job inherit the session of an earlier one."""

from __future__ import annotations

import contextlib
from typing import Any

from django.db import DEFAULT_DB_ALIAS, DatabaseError, InterfaceError, connections  # noqa: TID251
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.database.pooler import is_direct, shares_sessions
from distcron_app.db import db_alias
from distcron_app.errors import LockUnavailable
from distcron_app.locks.levels import adds_database_lock
from distcron_app.locks.session import LockSession
from distcron_app.queries.findings import OK, WARNING, Finding


def check_sessions() -> list[Finding]:
    """Return a finding for ``default`` and distcron's database, if they are behind a proxy."""
    aliases = sorted({DEFAULT_DB_ALIAS, db_alias()})
    return [_check_proxy(alias) for alias in aliases if _is_behind_proxy(connections[alias])]


def _check_proxy(alias: str) -> Finding:
    try:
        is_shared = _shares_sessions(alias)
    except LockUnavailable:
        return Finding(
            code="database.sessions",
            level=WARNING,
            text=_("database %r is behind a pooler that did not give two more sessions") % alias,
            consequence=_("Jobs may have to wait for a session, and the pooler was not checked."),
            fix=_("Increase the size of the pooler's pool."),
            is_advice=True,
        )
    if not is_shared:
        text = _("database %r is behind a proxy that does not share sessions") % alias
        return Finding(code="database.sessions", level=OK, text=text)
    consequence = _(
        "Sessions cannot be reset, so a job's settings, role and session locks can reach "
        "later jobs and the site."
    )
    config = get_config()
    if alias == config.lock_database and adds_database_lock(config):
        consequence += " " + _("lock() and locked fail until LOCK_DATABASE is a direct alias.")
    return Finding(
        code="database.sessions",
        level=WARNING,
        text=_("database %r is behind a pooler that shares sessions") % alias,
        consequence=consequence,
        fix=_(
            "Give the nodes a direct or session-mode endpoint, or use only SET LOCAL and "
            "transaction-level locks in jobs."
        ),
        is_advice=True,
    )


def _is_behind_proxy(connection: Any) -> bool:
    if connection.vendor != "postgresql":
        return False
    try:
        connection.ensure_connection()
        with connection.wrap_database_errors:
            return not is_direct(connection.connection)
    except (DatabaseError, InterfaceError):
        return False


def _shares_sessions(alias: str) -> bool:
    """Unlike ``pooling_problem()``, this leaves no lock behind, so it can be repeated freely."""
    with (
        contextlib.closing(LockSession(alias, label="probe")) as first,
        contextlib.closing(LockSession(alias, label="probe")) as second,
    ):
        return shares_sessions(first.query, second.query)
