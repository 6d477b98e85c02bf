"""The Prometheus endpoint, authorized by bearer token or client IP address."""

import hmac
import ipaddress
import logging

from django.db import Error
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from distcron_app.checks.doctor.redis import check_redis
from distcron_app.clock import Clock
from distcron_app.conf import Config, get_config
from distcron_app.database.error_kinds import is_missing_migration, is_outage, log_failure
from distcron_app.database.pending_migration import migration_advice
from distcron_app.errors import ConfigurationError
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.findings import OK
from distcron_app.queries.locks.report import held_locks
from distcron_app.queries.monitoring.health import read_health
from distcron_app.queries.monitoring.metrics import (
    CONTENT_TYPE,
    Family,
    counter_families,
    exposition,
    gauge_families,
    health_families,
    lock_families,
    task_families,
)
from distcron_app.views.access import sessionless, text_response
from distcron_app.views.cache import QueryCache

__all__ = ["metrics"]

_CACHE_SECONDS = 10
_REDIS_CACHE_SECONDS = 60
# Keep the Redis latency sample short. Its result is unused, because latency is reported per lock
# level.
_SAMPLE_SECONDS = 0.02
# Checks that determine whether Redis can lose a granted lock.
_REDIS_CHECKS = ("redis.answers", "redis.eviction", "redis.memory", "redis.persistence")
# A request with one of these headers came through a proxy. It is never authorized by IP address,
# because REMOTE_ADDR is then the proxy's address.
_FORWARDED = ("HTTP_FORWARDED", "HTTP_X_FORWARDED_FOR", "HTTP_X_REAL_IP")


@sessionless
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return the current metrics. The status is 200 even if the database or Redis is down."""
    try:
        config = get_config()
    except ConfigurationError as error:
        return text_response(str(error), 503)
    if not (_has_token(request, config) or _is_allowed_client(request, config)):
        return _access_denied(config)
    try:
        families = [*_counters(config), *_gauges.get().value]
    except Error as error:
        if not is_missing_migration(error):
            raise
        return text_response(migration_advice(), 503)
    return HttpResponse(
        exposition(families),
        content_type=CONTENT_TYPE,
        headers={"Cache-Control": "no-store"},
    )


def _has_token(request: HttpRequest, config: Config) -> bool:
    scheme, _space, token = request.META.get("HTTP_AUTHORIZATION", "").partition(" ")
    matches = hmac.compare_digest(token.strip().encode(), config.metrics_token.encode())
    return bool(config.metrics_token) and scheme.lower() == "bearer" and matches


def _is_allowed_client(request: HttpRequest, config: Config) -> bool:
    if any(request.META.get(name) for name in _FORWARDED):
        return False
    try:
        client = ipaddress.ip_address(request.META.get("REMOTE_ADDR", ""))
    except ValueError:
        return False  # The client has no IP address, as with a Unix socket.
    return any(client in ipaddress.ip_network(each) for each in config.metrics_clients)


def _access_denied(config: Config) -> HttpResponse:
    if not (config.metrics_token or config.metrics_clients):
        text = _("Metrics are disabled. Set METRICS_TOKEN or METRICS_CLIENTS in DISTCRON.")
        return text_response(text, 403)
    text = _(
        "Access denied. Send “Authorization: Bearer …” with the METRICS_TOKEN from "
        "DISTCRON, or connect without a proxy from an address in METRICS_CLIENTS."
    )
    response = text_response(text, 401)
    response["WWW-Authenticate"] = 'Bearer realm="distcron metrics"'
    return response


def _counters(config: Config) -> list[Family]:
    try:
        return list(counter_families(config.metrics_schedules))
    except Error as error:
        log_failure(logging.getLogger("distcron.views"), "metrics_without_database", error)
        return []


def _collect_gauges() -> list[Family]:
    clock, config = Clock(), get_config()
    started = clock.monotonic()
    up = ("distcron_database_up", "1 if the database is reachable.")
    try:
        members = read_membership()
        elapsed = clock.monotonic() - started
        results = gauge_families(members, config.metrics_schedules)
        locks = held_locks(members.now)
        health = read_health(members, locks)
        results += lock_families(locks) + health_families(health)
        results += task_families(members.now, health)
    except Error as error:
        if not is_outage(error):
            raise
        return [Family.gauge(*up, 0)]
    description = "Duration of the query that lists the nodes."
    return [
        Family.gauge(*up, 1),
        Family.gauge("distcron_database_response_seconds", description, elapsed),
        *results,
        _redis_checks.get().value,
    ]


def _collect_redis_checks() -> Family:
    samples = [
        ("", {"check": each.code.removeprefix("redis."), "redis": each.subject}, each.level == OK)
        for each in check_redis(get_config(), latency_seconds=_SAMPLE_SECONDS)
        if each.code in _REDIS_CHECKS
    ]
    text = "0 if schedulerctl doctor reports a warning or problem for this Redis."
    return Family(name="distcron_redis_check_ok", kind="gauge", text=text, samples=samples)


# Cached, so that additional scrapers add no load.
_gauges = QueryCache(_collect_gauges, _CACHE_SECONDS)
_redis_checks = QueryCache(_collect_redis_checks, _REDIS_CACHE_SECONDS)
