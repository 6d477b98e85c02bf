"""The base view of the dashboard: permissions, shared context and auto-refresh.

Each page has one region that changes. ``?fragment=live`` returns only that region, with an ETag, so
polling gets a 304 while nothing changes.
"""

import functools
import hashlib
import logging
from collections.abc import Callable
from datetime import datetime, timedelta, tzinfo
from typing import Any, ClassVar

from django.contrib import messages
from django.db import InterfaceError, OperationalError, ProgrammingError
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import render
from django.template.loader import render_to_string
from django.utils.cache import get_conditional_response, patch_cache_control
from django.utils.decorators import method_decorator
from django.utils.encoding import escape_uri_path
from django.utils.functional import lazy
from django.utils.safestring import SafeString
from django.views import View
from django.views.decorators.csrf import csrf_protect

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.error_kinds import is_contention, is_missing_migration, is_outage
from distcron_app.errors import ConfigurationError
from distcron_app.jobs.task_calls import shown_to
from distcron_app.models.zones import zone_or_default
from distcron_app.queries.cluster.nodes import Membership, read_membership
from distcron_app.text.language import in_page_language, in_site_language, page_language
from distcron_app.views import access, outage_cache
from distcron_app.views.cache import CacheEntry, clear_caches
from distcron_app.views.database_busy import busy_page
from distcron_app.views.display import Display
from distcron_app.views.navigation import navigation_context
from distcron_app.views.pending_migration import migration_page
from distcron_app.views.routing import query_with

logger = logging.getLogger("distcron.views")

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
FAST_POLL_SECONDS, DEFAULT_POLL_SECONDS, SLOW_POLL_SECONDS = 2, 5, 15
# Pages show the age of cached data that is older than this. Caches normally refresh within ten
# seconds, so such data means that a refresh is stuck.
STALE_SECONDS = 20
DATABASE_AWAY = (OperationalError, InterfaceError)

# A marker that splits a page's auto-refreshed HTML in two, so that other content can stand between
# the parts without being replaced by a poll. The run page puts the run's output there. distcron.js
# has the same marker.
_REGION_BREAK = "<!--dc-break-->"

# Templates read these as ``can.view_run``, to show links and buttons. Views enforce their own.
_SHOWN_PERMISSIONS = (
    "view_dashboard",
    "view_schedule",
    "view_run",
    "view_node",
    "view_lock",
    "view_output",
    "add_schedule",
    "change_schedule",
    "delete_schedule",
    "run_schedule",
    "backfill_schedule",
    "pause_schedule",
    "cancel_run",
    "silence_failure",
    "force_release_lock",
    "drain_node",
    "change_maintenance",
    "view_auditentry",
)

type _ViewFunction = Callable[..., HttpResponseBase]


def strict_headers(view: _ViewFunction) -> _ViewFunction:
    """Add security headers that allow only same-origin resources and forbid framing."""

    @functools.wraps(view)
    def wrapped(*args: Any, **kwargs: Any) -> HttpResponseBase:
        response = view(*args, **kwargs)
        response["Content-Security-Policy"] = CONTENT_SECURITY_POLICY
        response["X-Content-Type-Options"] = "nosniff"
        response["X-Frame-Options"] = "DENY"
        response["Referrer-Policy"] = "same-origin"
        return response

    return wrapped


@in_page_language()
def unavailable() -> HttpResponse:
    """Return the "Database unavailable" page without querying the database."""
    return HttpResponse(render_to_string("distcron_app/unavailable.html"), status=503)


@method_decorator(strict_headers, name="dispatch")
class Page(View):
    """A page that requires ``permission``.

    ``section`` is the route name of the navigation tab that the page belongs to.
    """

    permission: ClassVar[str]
    section: ClassVar[str] = ""
    template: ClassVar[str]
    poll_seconds: float = DEFAULT_POLL_SECONDS
    # Whether to show the session's last rendered copy of this page during a database outage.
    survives_outage: ClassVar[bool] = False

    @classmethod
    def as_view(cls, **initkwargs: Any) -> _ViewFunction:
        """Return the view with its own CSRF protection, as the admin does."""
        view = access.non_atomic(csrf_protect(super().as_view(**initkwargs)))
        # LoginRequiredMiddleware reads this attribute to find the login page.
        vars(view)["login_url"] = lazy(access.login_url, str)()
        return view

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Handle the request, turning outages, contention and pending migrations into 503s."""
        try:
            with shown_to(request):
                response = self._authorize_and_dispatch(request, *args, **kwargs)
        except (*DATABASE_AWAY, ProgrammingError) as error:
            if is_outage(error):
                logger.warning("page_without_database path=%s", request.path, exc_info=True)
                response = self._outage_response()
            elif is_contention(error):
                response = busy_page(request, error)
            elif is_missing_migration(error):
                response = migration_page()
            else:
                raise
        if request.method == "POST":
            clear_caches()
        response["Content-Language"] = page_language()
        patch_cache_control(response, private=True, no_cache=True)
        return response

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponseBase:
        """Return the full page, or only its region for ``?fragment=live``."""
        base = self.base_context()
        context = base | self.page_context(**kwargs)
        status = context.pop("status", 200)
        html = render_to_string(self.region, context, request)
        if self.survives_outage and status == 200:
            outage_cache.store(request, html, base)
        if self.is_poll:
            return self.render_fragment(html, status)
        live, _break, live_rest = map(SafeString, html.partition(_REGION_BREAK))
        context |= {"live": live, "live_rest": live_rest}
        context |= {"etag": _etag(html), "poll": self._poll_url(context)}
        context["poll_seconds"] = self.display.seconds(self.poll_seconds) if status == 200 else 0
        context["is_final"] = not self.poll_seconds
        return render(request, self.template, context, status=status)

    @property
    def region(self) -> str:
        """Return the template of the auto-refreshed part: ``_runs.html`` for ``runs.html``."""
        return self.template.replace("distcron_app/", "distcron_app/_")

    @property
    def is_poll(self) -> bool:
        return self.request.GET.get("fragment") == "live"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        """Return the template context that is specific to this page.

        Two optional keys are special: ``status`` sets the response status, and ``poll_params`` has
        query parameters to add to the poll URL.
        """
        raise NotImplementedError

    def base_context(self) -> dict[str, Any]:
        """Return the context shared by all pages."""
        has_perm = self.request.user.has_perm
        return {
            "membership": self.membership,
            "now": self.membership.now,
            "display": self.display,
            "can": {name: has_perm(f"distcron.{name}") for name in _SHOWN_PERMISSIONS},
            "admin_sites": access.usable_admin_sites(self.request),
            "return_url": self._return_url(),
            **navigation_context(self.request.user, self.section),
        } | _environment()

    @functools.cached_property
    def display(self) -> Display:
        return Display.of(self.request)

    @property
    def tz(self) -> tzinfo:
        """Return the user's display zone, or else the project's."""
        return zone_or_default(self.display.zone)

    @functools.cached_property
    def membership(self) -> Membership:
        """Return the cluster's nodes and the database time."""
        return read_membership()

    def read_at(self, entry: CacheEntry[Any]) -> datetime | None:
        """Return when a cache entry was loaded, if it is older than ``STALE_SECONDS``, or None.

        The page then shows the age of its data. An entry gets that old if one request is slow to
        reload it, because other requests keep using it in the meantime.
        """
        seconds = Clock().monotonic() - entry.at
        is_stale = seconds > STALE_SECONDS
        return self.membership.now - timedelta(seconds=seconds) if is_stale else None

    @in_page_language()
    def render_page(
        self, template: str, context: dict[str, Any], status: int = 200
    ) -> HttpResponse:
        """Render a page without auto-refresh."""
        return render(self.request, template, self.base_context() | context, status=status)

    def permission_denied(self, permission: str) -> HttpResponse:
        """Return a 403 page that names the missing permission."""
        return self.render_page(
            "distcron_app/forbidden.html", {"permission": permission}, status=403
        )

    def render_fragment(self, html: str, status: int = 200) -> HttpResponseBase:
        """Return an HTML fragment, or 304 if the client's ETag matches."""
        response = HttpResponse(html, status=status, headers={"ETag": _etag(html)})
        # Django leaves a response with an error status as it is.
        response = (
            get_conditional_response(self.request, response["ETag"], None, response) or response
        )
        response["X-Distcron-Poll"] = str(self.display.seconds(self.poll_seconds))
        return response

    def _authorize_and_dispatch(
        self, request: HttpRequest, *args: Any, **kwargs: Any
    ) -> HttpResponseBase:
        if login := access.required_login(request):
            outage_cache.clear_session(request)
            return access.redirect_to_login(request, login)
        if not request.user.has_perm(f"distcron.{self.permission}"):
            outage_cache.clear_session(request)
            return self.permission_denied(f"distcron.{self.permission}")
        try:
            # distcron shows its pages in a fallback language if it has no translation for the
            # site's active one. Use that fallback for a GET, but handle a POST in the site's
            # language. If the POST renders a page, render_page() switches to the fallback itself.
            with in_site_language() if request.method == "POST" else in_page_language():
                return super().dispatch(request, *args, **kwargs)
        except Http404 as error:
            return self.render_page(
                "distcron_app/not_found.html", {"problem": str(error)}, status=404
            )

    @in_page_language()
    def _outage_response(self) -> HttpResponse:
        """Return a 503 with the session's last copy of this page and its age, or the outage page.

        Render without the request, because loading its user would query the database.
        """
        snapshot = outage_cache.find(self.request) if self.request.method == "GET" else None
        if snapshot is None:
            return unavailable()
        age = max(1, round(snapshot.age.total_seconds()))
        times = {"now": snapshot.at + timedelta(seconds=age), "read_at": snapshot.at, "age": age}
        context = {**snapshot.context, **times}
        html = render_to_string("distcron_app/_stale_banner.html", context) + snapshot.html
        if not self.is_poll:
            context |= {"live": SafeString(html), "etag": "", "poll": self._poll_url(context)}
            context["poll_seconds"] = self.display.seconds(self.poll_seconds)
            html = render_to_string(self.template, context)
        response = HttpResponse(html, status=503)
        response["X-Distcron-Poll"] = str(self.display.seconds(self.poll_seconds))
        response["X-Distcron-Age"] = str(age)
        return response

    def _return_url(self) -> str:
        """Return the URL of the full page, even during a poll."""
        query = query_with(self.request.GET, fragment=())
        return f"{escape_uri_path(self.request.path)}?{query}".removesuffix("?")

    def _poll_url(self, context: dict[str, Any]) -> str:
        query = query_with(self.request.GET, fragment="live", **context.get("poll_params", {}))
        return f"{self.request.path}?{query}"


def _etag(html: str) -> str:
    return f'"{hashlib.sha256(html.encode()).hexdigest()[:32]}"'


def _environment() -> dict[str, str]:
    try:
        config = get_config()
    except ConfigurationError:
        # Render the page despite invalid settings; the system checks report the error.
        return {"environment": "", "environment_color": ""}
    return {"environment": config.environment, "environment_color": config.environment_color}


def add_message(request: HttpRequest, text: str, *, level: int = messages.SUCCESS) -> None:
    """Show a message on the next page, if the messages framework is installed."""
    messages.add_message(request, level, text, fail_silently=True)
