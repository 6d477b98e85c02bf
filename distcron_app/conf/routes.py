"""Dashboard and admin URLs.

A project may include ``distcron_app.urls`` anywhere. If it does not, the dashboard is served from
the admin sites on which it is registered.
"""

import contextlib
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from datetime import UTC, date, datetime
from typing import Any
from urllib.parse import quote

from django.urls import NoReverseMatch, get_resolver, get_urlconf, reverse

from distcron_app.text.language import in_site_language as _in_site_language

_current_site: ContextVar[str] = ContextVar("distcron_admin_site", default="")


@contextlib.contextmanager
def in_site(name: str) -> Iterator[None]:
    """Prefer this admin site for the URLs that are built in the block, if it has the page."""
    with _current_site.set(name):
        yield


def admin_sites() -> list[str]:
    """Return the names of the mounted admin sites, in order of preference for links.

    The site of ``in_site()`` comes first, and then the sites that have distcron's models.
    """
    names: list[str] = get_resolver(get_urlconf()).app_dict.get("admin", [])
    if len(names) < 2:
        return list(names)
    return sorted(
        names,
        key=lambda name: (
            name != _current_site.get(),
            not admin_url("app_list", "distcron", sites=[name]),
            name != "admin",
        ),
    )


def page_url(name: str, *args: Any) -> str:
    """Return the path of a dashboard page. Raise NoReverseMatch if it is not mounted."""
    try:
        with _in_site_language():
            return reverse(f"distcron:{name}", args=args)
    except NoReverseMatch:
        if url := admin_url(f"distcron:{name}", *args):
            return url
        raise


def period_query(start: datetime, end: datetime) -> str:
    """Return the query string and fragment that make the forecast page list a period's runs."""
    since, until = (f"{at.astimezone(UTC):%Y-%m-%dT%H:%M:%S}Z" for at in (start, end))
    return f"?since={since}&until={until}#upcoming"


def admin_url(name: str, *args: Any, sites: Iterable[str] | None = None) -> str:
    """Return the path of an admin page in the first of the sites that has it, or ""."""
    for site in admin_sites() if sites is None else sites:
        with contextlib.suppress(NoReverseMatch), _in_site_language():
            return reverse(f"admin:{name}", args=args, current_app=site)
    return ""


def daily_runs_urls(days: Iterable[date], schedule: str | int = "") -> dict[date, str]:
    """Return the run list URL for each UTC day, optionally filtered by a schedule's id or key."""
    name = "schedule_key" if isinstance(schedule, str) else "schedule_id"
    runs = f"{page_url('runs')}?" + (f"{name}={quote(str(schedule))}&" if schedule else "")
    return {day: f"{runs}since={day}T00:00:00Z&until={day}T23:59:59.999999Z" for day in days}
