"""Copies of recently rendered pages ("snapshots"), served during a database outage.

Snapshots are kept per session. Permissions cannot be checked without the database, so a session
only gets pages that this process has already served to it.
"""

import dataclasses
import hashlib
import threading
from collections import OrderedDict
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.http import HttpRequest

from distcron_app.clock import Clock
from distcron_app.text.language import site_language
from distcron_app.views.routing import query_with

# Snapshots expire, because older data is of little use. The user may also have signed out through
# another web process, which cannot clear this process's snapshots.
MAX_AGE_SECONDS = 3600
# This limit bounds the memory use: each snapshot takes about 50 kB.
MAX_SNAPSHOTS = 100

_clock = Clock()
_lock = threading.Lock()
_snapshots: OrderedDict[tuple[str, ...], Snapshot] = OrderedDict()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A copy of a page's auto-refreshed HTML, with the context that all pages share.

    ``at`` is when it was rendered, by the database's clock; ``shown_at`` is by the monotonic clock.
    """

    html: str
    context: Mapping[str, Any]
    at: datetime
    shown_at: float

    @property
    def age(self) -> timedelta:
        return timedelta(seconds=_clock.monotonic() - self.shown_at)


def store(request: HttpRequest, html: str, context: Mapping[str, Any]) -> None:
    """Save ``html`` as this session's snapshot of the requested URL.

    ``context`` is the page's base context, including ``now``.
    """
    key = _key(request)
    if key is None:
        return
    snapshot = Snapshot(html=html, context=context, at=context["now"], shown_at=_clock.monotonic())
    with _lock:
        _snapshots[key] = snapshot
        _snapshots.move_to_end(key)
        while len(_snapshots) > MAX_SNAPSHOTS:
            _snapshots.popitem(last=False)


def find(request: HttpRequest) -> Snapshot | None:
    """Return this session's snapshot of the requested URL, unless it has expired."""
    key = _key(request)
    snapshot = _snapshots.get(key) if key else None
    return snapshot if snapshot and snapshot.age.total_seconds() < MAX_AGE_SECONDS else None


def clear_session(request: HttpRequest) -> None:
    """Drop the snapshots of a session that has ended or lost a permission."""
    session = _session_hash(request)
    with _lock:
        for key in [key for key in _snapshots if key[0] == session]:
            del _snapshots[key]


def _key(request: HttpRequest) -> tuple[str, ...] | None:
    """Return the cache key, or None if the request has no session."""
    session = _session_hash(request)
    if not session:
        return None
    return session, request.path, query_with(request.GET, fragment=()), site_language()


def _session_hash(request: HttpRequest) -> str:
    """Return a hash of the session cookie, or "" if there is none.

    Unlike the cookie, the hash cannot be used to sign in.
    """
    cookie = request.COOKIES.get(settings.SESSION_COOKIE_NAME)
    return hashlib.sha256(cookie.encode()).hexdigest() if cookie else ""
