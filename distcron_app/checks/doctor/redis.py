"""Probe every Redis server that holds locks, including the instances of a quorum."""

import dataclasses
import functools
import ipaddress
import threading
from collections.abc import Callable, Iterator
from typing import Any

import redis
from django.utils.encoding import force_str
from django.utils.translation import gettext as _
from redis.cluster import RedisCluster
from redis.connection import SSLConnection

from distcron_app.checks.doctor.redis_rules import (
    RedisServer,
    evaluate_clock,
    evaluate_latency,
    evaluate_quorum,
    evaluate_server,
    evaluate_stuck,
)
from distcron_app.checks.locks import caches_sharing_database
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.redis import RedisLockBackend
from distcron_app.locks.redis_clients import get_client, is_url, setting_name
from distcron_app.queries.findings import Finding

# A callback for a long latency sample. It receives the server's label and the completed fraction.
type Progress = Callable[[str, float], None]

_PINGS = 200
_MAX_SAMPLE_SECONDS = 2.0  # Limits the default latency sample if Redis is slow.
_PING_PAUSE_SECONDS = 0.01  # Between the pings of a long sample, to spare the server.
_PROBE_TTL_MS = 1000
_CONFIG_KEYS = (
    *("save", "stop-writes-on-bgsave-error", "min-replicas-to-write"),
    *("protected-mode", "bind", "requirepass"),
)


def check_redis(
    config: Config,
    *,
    database_offset: float | None = None,
    latency_seconds: float | None = None,
    progress: Progress | None = None,
) -> Iterator[Finding]:
    """Yield the findings for each Redis in use. Blocks for 200 round trips to each.

    ``database_offset`` is how many seconds the database clock is ahead of this host's, or None if
    unknown. ``latency_seconds`` requests a longer latency sample.
    """
    prober = _Prober(config.namespace, database_offset, latency_seconds, progress, Clock())
    if any("redis" in parts for parts in config.levels.values()):
        yield from prober.check(config.redis_source, is_needed=True)
        yield from _shared_database(config.redis_source)
    for alias in config.quorum_aliases:
        yield from prober.check(alias, is_needed=False)
    if config.quorum_aliases:
        instances = {alias: prober.reachable.get(alias) for alias in config.quorum_aliases}
        yield from evaluate_quorum(instances, config.lock_ttl_seconds)


class _UnusableAlias(Exception):
    """No Redis client can be created from a cache alias's settings."""


@dataclasses.dataclass
class _Prober:
    """Checks Redis servers, each given as a URL or a cache alias, which is its "source".

    ``reachable`` collects the servers that responded.
    """

    namespace: str
    database_offset: float | None
    latency_seconds: float | None
    progress: Progress | None
    clock: Clock
    reachable: dict[str, RedisServer] = dataclasses.field(default_factory=dict)

    def check(self, source: str, *, is_needed: bool) -> list[Finding]:
        """Return the findings for one Redis URL or cache alias, even if it fails midway.

        ``is_needed`` is false for a quorum instance, whose loss alone is not an outage.
        """
        findings: list[Finding] = []
        try:
            for subject, client in _servers(source):
                self.reachable[source] = server = _read_server(subject, client)
                findings += evaluate_server(server)
                findings.append(evaluate_latency(subject, self._latencies_ms(subject, client)))
                if (offset := self._clock_offset(client)) is not None:
                    findings.append(evaluate_clock(subject, offset))
            findings.extend(self._try_lock(source))
        except _UnusableAlias as error:
            findings.append(_unusable(source, error))
        except redis.ResponseError as error:
            # Redis has answered, but with an error. After a failed save, it replies with MISCONF
            # even to the health check of a new connection. Report that like a rejected test lock,
            # although the lock was not tried yet.
            self.reachable.pop(source, None)
            findings.append(_refused(source, str(error)))
        except (redis.RedisError, OSError, LockUnavailable) as error:
            self.reachable.pop(source, None)
            findings.append(_unreachable(source, error, is_needed=is_needed))
        return findings

    def _latencies_ms(self, subject: str, client: Any) -> list[float]:
        started = self.clock.monotonic()
        limit = self.latency_seconds or _MAX_SAMPLE_SECONDS
        samples: list[float] = []
        while (elapsed := self.clock.monotonic() - started) < limit:
            sent_at = self.clock.monotonic()
            # After a failed save, Redis also rejects PING with MISCONF. The error reply is still a
            # valid latency sample.
            _try_command(client.ping)
            samples.append((self.clock.monotonic() - sent_at) * 1000)
            if self.latency_seconds is not None:
                if self.progress is not None:
                    self.progress(subject, elapsed / limit)
                self.clock.wait(threading.Event(), _PING_PAUSE_SECONDS)
            elif len(samples) >= _PINGS:
                break
        return samples

    def _clock_offset(self, client: Any) -> float | None:
        """Return how many seconds this Redis is ahead of the database."""
        if self.database_offset is None:
            return None
        before = self.clock.now().timestamp()
        if (reply := _try_command(client.time)) is None:
            return None
        seconds, microseconds = reply
        after = self.clock.now().timestamp()
        redis_time = float(seconds) + int(microseconds) / 1_000_000
        return redis_time - (before + after) / 2 - self.database_offset

    def _try_lock(self, source: str) -> list[Finding]:
        """Acquire and release a lock as a node does, and find locks without a TTL."""
        backend = RedisLockBackend(source, self.namespace, note="schedulerctl doctor")
        token = new_owner_token()
        try:
            won = backend.acquire({f"doctor:{token}": token}, _PROBE_TTL_MS)
            backend.release(won.values())
            stuck = [info.name for info in backend.held() if info.ttl_ms is None]
        except LockUnavailable as error:
            if not isinstance(error.__cause__, redis.ResponseError):
                raise
            return [_refused(source, error.cause)]
        text = _("a test lock was acquired and released")
        return [
            Finding.ok("redis.lock", text, subject=_subject(source)),
            evaluate_stuck(_subject(source), stuck),
        ]


def _servers(source: str) -> Iterator[tuple[str, Any]]:
    """Yield a label and a client for the server, or for each primary of a Redis Cluster."""
    client = _client(source)
    if not isinstance(client, RedisCluster):
        yield _subject(source), client
        return
    primaries: list[Any] = client.get_primaries()  # type: ignore[no-untyped-call]
    for node in primaries:
        yield f"{source} {node.host}:{node.port}", client.get_redis_connection(node)


def _client(source: str) -> Any:
    try:
        return get_client(source)
    except redis.RedisError, OSError:
        raise
    except Exception as error:
        # A class configured in CACHES can raise anything for invalid options.
        raise _UnusableAlias(f"{type(error).__name__}: {error}") from error


def _read_server(subject: str, client: Any) -> RedisServer:
    pool = client.connection_pool
    connection = pool.get_connection()
    try:
        host = getattr(connection, "host", None)
        port = getattr(connection, "port", None)
        path = getattr(connection, "path", "")
        is_encrypted = isinstance(connection, SSLConnection)
        has_credentials = bool(getattr(connection, "password", None))
    finally:
        pool.release(connection)
    settings = _read_config(client)
    return RedisServer(
        subject=subject,
        address=f"{host}:{port}" if host else str(path),
        is_local=host is None or _is_loopback(host),
        is_encrypted=is_encrypted,
        has_password=_has_password(client, settings, has_credentials=has_credentials),
        info=_try_command(client.info),
        config=settings,
    )


def _read_config(client: Any) -> dict[str, str] | None:
    reply: dict[Any, Any] = {}
    # Before Redis 7, CONFIG GET takes only one parameter.
    for name in _CONFIG_KEYS:
        reply |= _try_command(functools.partial(client.config_get, name)) or {}
    return {
        force_str(key): force_str(value, errors="replace") for key, value in reply.items()
    } or None


def _has_password(
    client: Any, settings: dict[str, str] | None, *, has_credentials: bool
) -> bool | None:
    """Return whether the "default" user is disabled or requires a password."""
    reply = _try_command(lambda: client.acl_getuser("default"))
    if reply:
        flags = {force_str(flag) for flag in reply.get("flags", ())}
        return "nopass" not in flags or "off" in flags
    if settings is not None and "requirepass" in settings:
        return bool(settings["requirepass"])
    # If this client used a password, it is unknown whether the server also accepts clients without
    # one.
    return None if has_credentials else False


def _try_command(command: Callable[[], Any]) -> Any:
    """Return the reply, or None if the server or its ACL rejects the command."""
    try:
        return command()
    except redis.ResponseError:
        return None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _unreachable(source: str, error: Exception, *, is_needed: bool) -> Finding:
    cause = error.cause if isinstance(error, LockUnavailable) else str(error).rstrip(".")
    return Finding.problem(
        "redis.answers",
        _("unreachable: %s") % cause,
        subject=_subject(source),
        consequence=_("Nodes continue without these locks and rely on the database alone.")
        if is_needed
        else _("The quorum has one vote fewer."),
        fix=_("Start the server, or fix the address in %s.") % setting_name(source),
        is_outage=is_needed,
    )


def _unusable(source: str, error: Exception) -> Finding:
    return Finding.problem(
        "redis.alias",
        _("cannot create a Redis client: %s") % error,
        subject=_subject(source),
        consequence=_("Locks will not work."),
        fix=_("Correct the address and options in %s.") % setting_name(source),
    )


def _refused(source: str, cause: str) -> Finding:
    return Finding.problem(
        "redis.lock",
        _("the test lock was rejected: %s") % cause,
        subject=_subject(source),
        consequence=_("Nodes continue without these locks, and lock() fails."),
        fix=_(
            "Fix the Redis error above. An ACL must allow all commands that the lock scripts use."
        ),
    )


def _shared_database(source: str) -> Iterator[Finding]:
    if aliases := caches_sharing_database(source):
        yield Finding.warning(
            "redis.shared",
            _("locks share a Redis database with these caches: %s") % ", ".join(aliases),
            subject=_subject(source),
            consequence=_(
                "cache.clear() releases all locks. No scheduled run executes twice, but "
                "holders of lock() and runs at a strict lock level lose their lease."
            ),
            fix=_shared_database_fix(source, aliases),
        )


def _shared_database_fix(source: str, aliases: list[str]) -> str:
    if source in aliases:
        # Another database number would not help, because the cache would move with the locks.
        return _("If you clear the cache, set REDIS_URL to a separate database number.")
    return _("If you clear the cache, use an unused database number in %s.") % setting_name(source)


def _subject(source: str) -> str:
    return "REDIS_URL" if is_url(source) else source
