"""The 503 page shown while ``migrate`` has not yet created a table or column."""

import logging
from collections.abc import Callable

from django.http import HttpResponse, HttpResponseBase
from django.template.loader import render_to_string
from django.template.response import SimpleTemplateResponse
from django.utils.cache import add_never_cache_headers

from distcron_app.database.pending_migration import attempt, is_pending, migrate_command
from distcron_app.text.language import in_page_language

logger = logging.getLogger("distcron.views")


@in_page_language()
def migration_page() -> HttpResponse:
    """Return the 503 page without querying the database."""
    logger.warning("migration_pending command=%r", migrate_command())
    html = render_to_string("distcron_app/migration_pending.html", {"command": migrate_command()})
    response = HttpResponse(html, status=503)
    add_never_cache_headers(response)
    return response


def call_admin_view(view: Callable[[], HttpResponseBase]) -> HttpResponseBase:
    """Return the view's response, or the 503 page if it fails for lack of a migration.

    The admin's templates make queries after the view has returned, so the response must be rendered
    here to catch their errors. This is done only while a migration is pending, because rendering
    early hides the template context from middleware.
    """

    def render() -> HttpResponseBase:
        response = view()
        return response.render() if isinstance(response, SimpleTemplateResponse) else response

    return attempt(render, migration_page) if is_pending() else view()
