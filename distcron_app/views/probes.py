"""Liveness and readiness probes."""

import logging

from django.db import Error
from django.db.migrations.executor import MigrationExecutor
from django.http import HttpRequest, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from distcron_app.database.connection import connection
from distcron_app.database.error_kinds import is_outage, log_failure
from distcron_app.views.access import sessionless

__all__ = ["live", "ready"]


@sessionless
@never_cache
@require_safe
def live(request: HttpRequest) -> JsonResponse:
    """Return 200 without touching the database or Redis."""
    return JsonResponse({"status": "live"})


@sessionless
@never_cache
@require_safe
def ready(request: HttpRequest) -> JsonResponse:
    """Return 200 if the database is reachable and migrated, otherwise 503."""
    try:
        executor = MigrationExecutor(connection)
        pending = executor.migration_plan(executor.loader.graph.leaf_nodes("distcron"))
    except Error as error:
        log_failure(logging.getLogger("distcron.views"), "probe_without_database", error)
        problem = "no answer" if is_outage(error) else "query failed"
        return JsonResponse({"status": "unavailable", "database": problem}, status=503)
    if pending:
        return JsonResponse({"status": "unavailable", "migrations": "pending"}, status=503)
    return JsonResponse({"status": "ready"})
