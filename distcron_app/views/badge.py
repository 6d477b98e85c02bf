"""Status badges and iCalendar feeds, authorized by signed URLs instead of sessions."""

import functools
from collections.abc import Callable

from django.conf import settings
from django.db import Error
from django.http import HttpRequest, HttpResponse
from django.utils import translation
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from distcron_app.database.error_kinds import is_missing_migration, is_outage
from distcron_app.database.instants import database_now
from distcron_app.database.pending_migration import migration_advice
from distcron_app.models import Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.badges import badge, feed, is_signed
from distcron_app.text.language import in_own_language
from distcron_app.views.access import sessionless, text_response
from distcron_app.views.stalls import cached_verdicts

_CACHE_SECONDS = 30
_HEADERS = {
    "Cache-Control": f"public, max-age={_CACHE_SECONDS}",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    # Allow other sites to embed badges.
    "Cross-Origin-Resource-Policy": "cross-origin",
}


def _report_outage(view: Callable[..., HttpResponse]) -> Callable[..., HttpResponse]:
    @functools.wraps(view)
    def wrapper(request: HttpRequest, key: str) -> HttpResponse:
        try:
            return view(request, key)
        except Error as error:
            if is_missing_migration(error):
                return text_response(migration_advice(), 503)
            if not is_outage(error):
                raise
            return text_response(_("The database is unavailable. Try again later."), 503)

    return wrapper


@sessionless
@require_safe
@_report_outage
def show_badge(request: HttpRequest, key: str) -> HttpResponse:
    """Return the schedule's status as SVG, in the language given by ``?lang=``."""
    schedule = _verified_schedule("badge", request, key)
    if schedule is None:
        return text_response(_("Badge not found. Copy its URL from the schedule page."), 404)
    language = request.GET.get("lang", settings.LANGUAGE_CODE)
    try:
        # Always accept LANGUAGE_CODE and "en", the dashboard's fallback. LANGUAGES may list
        # neither: Django's default code, "en-us", is not in it.
        if language not in (settings.LANGUAGE_CODE, "en"):
            language = translation.get_supported_language_variant(language)
    except LookupError:
        known = dict(settings.LANGUAGES)
        message = _("Unsupported lang “%(given)s”. Use one of: %(allowed)s.")
        return text_response(message % {"given": language, "allowed": ", ".join(known)}, 400)
    with in_own_language(language):
        svg = badge(schedule, cached_verdicts(read_membership()).state_of(schedule.pk))
    return HttpResponse(svg, content_type="image/svg+xml; charset=utf-8", headers=_HEADERS)


@sessionless
@require_safe
@_report_outage
def show_feed(request: HttpRequest, key: str) -> HttpResponse:
    """Return the schedule's upcoming runs as an iCalendar feed."""
    schedule = _verified_schedule("feed", request, key)
    if schedule is None:
        return text_response(_("Feed not found. Copy its URL from the schedule page."), 404)
    text = feed(schedule, database_now())
    return HttpResponse(text, content_type="text/calendar; charset=utf-8")


def _verified_schedule(name: str, request: HttpRequest, key: str) -> Schedule | None:
    """Return the schedule if the request's signature is valid.

    An unknown key and a bad signature both return None, so that keys cannot be enumerated.
    """
    schedule = Schedule.objects.filter(key=key).first()
    is_valid = schedule is not None and is_signed(name, schedule, request.GET.get("sign", ""))
    return schedule if is_valid else None
