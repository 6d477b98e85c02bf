"""The response to a page request whose query timed out or could not get a lock."""

import contextlib
import logging
from collections.abc import Callable

from django.db import OperationalError, connections, transaction  # noqa: TID251
from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.template.loader import render_to_string

from distcron_app.database.error_kinds import is_sqlite_locked, lock_advice
from distcron_app.database.sqlite import reserving_writes
from distcron_app.text.language import in_page_language

logger = logging.getLogger("distcron.views")


@in_page_language()
def busy_page(request: HttpRequest, error: BaseException) -> HttpResponse:
    """Return the 503 page without querying the database."""
    logger.warning("database_busy path=%s", request.path, exc_info=error)
    html = render_to_string("distcron_app/database_busy.html", {"advice": lock_advice(error)})
    return HttpResponse(html, status=503)


def call_admin_view(request: HttpRequest, view: Callable[[], HttpResponseBase]) -> HttpResponseBase:
    """Call an admin view, letting a POST request wait for SQLite's write lock.

    Return the 503 page if the wait times out.
    """
    try:
        with reserving_writes() if request.method == "POST" else contextlib.nullcontext():
            return view()
    except OperationalError as error:
        if not is_sqlite_locked(error):
            raise
        # Roll back explicitly. The error is handled here, so ATOMIC_REQUESTS would commit whatever
        # the view has written.
        for each in connections.all(initialized_only=True):
            if each.settings_dict["ATOMIC_REQUESTS"] and each.in_atomic_block:
                transaction.set_rollback(True, each.alias)
        return busy_page(request, error)
