"""Health check rules for Redis servers and quorums. No I/O."""

import dataclasses
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from django.utils import formats
from django.utils.translation import gettext as _

from distcron_app.queries.findings import PROBLEM, WARNING, Finding
from distcron_app.timetable.text.phrases import group_digits

LATENCY_LIMIT_MS = 2.0
CLOCK_LIMIT_SECONDS = 1.0
_NEARLY_FULL = 0.9
_REPLICA_LAG_SECONDS = 10
# The oldest Redis that works. redis-py needs the protocol of Redis 6.0, and the lock scripts need
# nothing newer.
_MIN_VERSION = (6, 0)
# Redis versions older than this no longer receive security fixes.
_MIN_MAINTAINED_VERSION = (6, 2)
_LOOPBACK = re.compile(r"-?(127\.[\d.]+|::1|localhost)")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RedisServer:
    """One Redis server. ``info`` and ``config`` are None if it rejected those commands.

    ``has_password`` is whether it rejects unauthenticated clients, or None if that is unknown.
    """

    subject: str
    address: str = ""
    is_local: bool = True
    is_encrypted: bool = False
    has_password: bool | None = None
    info: Mapping[str, Any] | None = None
    config: Mapping[str, str] | None = None

    @property
    def run_id(self) -> str:
        """Return the random id of the server process, or "" if it is unknown."""
        return self.text("run_id")

    @property
    def version(self) -> tuple[int, ...]:
        """Return the Redis version, or the one that a Valkey is compatible with, or ()."""
        return tuple(int(part) for part in re.findall(r"\d+", self.text("redis_version"))[:2])

    def number(self, key: str) -> int:
        """Return an INFO field as an integer, or 0 if it is missing."""
        return int((self.info or {}).get(key) or 0)

    def text(self, key: str) -> str:
        """Return an INFO field as a string, or "" if it is missing."""
        return str((self.info or {}).get(key, ""))

    def setting(self, key: str) -> str | None:
        """Return a CONFIG value, or None if it is unknown."""
        return None if self.config is None else self.config.get(key)


def _readable(server: RedisServer) -> Finding | None:
    """Warn if INFO or CONFIG GET is not permitted."""
    refused = [
        command
        for command, reply in (("INFO", server.info), ("CONFIG GET", server.config))
        if reply is None
    ]
    if not refused:
        return None
    return Finding.warning(
        "redis.readable",
        _("%s is not permitted, so some checks were skipped") % " / ".join(refused),
        consequence=_("The eviction, persistence and replication settings are unknown."),
        fix=_("Grant +info and +config|get to this Redis user, or check those settings manually."),
    )


def _version(server: RedisServer) -> Finding | None:
    """Report the server version, and whether it is supported."""
    if server.info is None:
        return None
    name = _("Valkey") if server.text("valkey_version") else _("Redis")
    version = server.text("valkey_version") or server.text("redis_version")
    params = {"name": name, "version": version, "address": server.address}
    text = _("%(name)s %(version)s at %(address)s") % params
    if server.version >= _MIN_MAINTAINED_VERSION:
        return Finding.ok("redis.version", text)
    is_supported = server.version >= _MIN_VERSION
    return Finding(
        code="redis.version",
        level=WARNING if is_supported else PROBLEM,
        text=text,
        consequence=_("This version no longer receives security fixes.")
        if is_supported
        else _("Locks require Redis 6.0 or later."),
        fix=_("Upgrade to Redis 6.2 or later, or to Valkey."),
    )


def _role(server: RedisServer) -> Finding | None:
    """Report a replica, since locks must be written to the primary."""
    role = server.text("role")
    if not role:
        return None
    if role == "master":
        return Finding.ok("redis.role", _("primary server"))
    params = {"host": server.text("master_host"), "port": server.text("master_port")}
    return Finding.problem(
        "redis.role",
        _("replica of %(host)s:%(port)s") % params,
        consequence=_("Replicas are read-only, so no lock can be acquired."),
        fix=_("Point LOCATION to the primary, or use Redis Sentinel."),
    )


def _eviction(server: RedisServer) -> Finding | None:
    """Report an eviction policy that can delete locks."""
    if server.info is None:
        return None
    limit, policy = server.number("maxmemory"), server.text("maxmemory_policy")
    if not limit:
        return Finding.ok("redis.eviction", _("maxmemory is not set, so nothing is evicted"))
    text = _("maxmemory-policy is %s") % policy
    if policy == "noeviction":
        return Finding.ok("redis.eviction", text)
    return Finding.problem(
        "redis.eviction",
        text,
        consequence=_("Redis can evict held locks when its memory is full."),
        fix=_("Set maxmemory-policy to noeviction, in redis.conf and with CONFIG SET."),
    )


def _memory(server: RedisServer) -> Finding | None:
    """Warn before the memory is full."""
    limit, used = server.number("maxmemory"), server.number("used_memory")
    if not limit:
        return None
    ratio = used / limit
    text = _("%(percent)d %% of maxmemory is used") % {"percent": math.floor(ratio * 100)}
    if ratio < _NEARLY_FULL:
        return Finding.ok("redis.memory", text)
    return Finding.warning(
        "redis.memory",
        text,
        consequence=_("Redis rejects new locks when its memory is full."),
        fix=_("Increase maxmemory, or move the locks to a separate server."),
    )


def _persistence(server: RedisServer) -> Finding | None:
    """Warn if a restart would lose held locks."""
    if server.info is None:
        return None
    saves = server.setting("save")
    if server.number("aof_enabled"):
        return Finding.ok("redis.persistence", _("persistence: append-only file"))
    text = _("no append-only file, snapshots only") if saves else _("persistence is disabled")
    if saves is None:
        text = _("no append-only file, snapshot settings unknown")
    return Finding.warning(
        "redis.persistence",
        text,
        consequence=_(
            "A restart loses held locks. The database still prevents duplicate runs, "
            "but lock() has no such fallback."
        ),
        fix=_("Set appendonly yes and appendfsync everysec."),
    )


def _saving(server: RedisServer) -> Finding | None:
    """Report failed saves, which make Redis reject locks or risk losing them."""
    failed = [
        key
        for key in ("rdb_last_bgsave_status", "aof_last_write_status", "aof_last_bgrewrite_status")
        if server.text(key) not in ("", "ok")
    ]
    if not failed:
        return None
    ignores_errors = server.setting("stop-writes-on-bgsave-error") == "no"
    rejects_writes = "aof_last_write_status" in failed or not ignores_errors
    return Finding(
        code="redis.saving",
        level=PROBLEM if rejects_writes else WARNING,
        text=_("the last save to disk failed: %s") % ", ".join(failed),
        consequence=_("Redis rejects all locks with MISCONF until a save succeeds.")
        if rejects_writes
        else _("A restart loses held locks."),
        fix=_(
            "Free disk space or fix the data directory's permissions. See the Redis log "
            "for details."
        ),
    )


def _replicas(server: RedisServer) -> Finding | None:
    """Warn if a failover could silently lose recent locks."""
    count = server.number("connected_slaves")
    if not count or server.text("role") != "master":
        return None
    params = {"count": count, "least": server.setting("min-replicas-to-write") or "0"}
    text = _("replicas: %(count)d, min-replicas-to-write %(least)s") % params
    lagging = [key for key in map("slave{}".format, range(count)) if _is_lagging(server, key)]
    if lagging:
        text += ", " + _("lagging: %d") % len(lagging)
    if params["least"] != "0" and not lagging:
        return Finding.ok("redis.replicas", text)
    return Finding.warning(
        "redis.replicas",
        text,
        consequence=_(
            "A failover can lose recent locks: an isolated primary keeps granting "
            "locks that never reach its replicas."
        ),
        fix=_("Set min-replicas-to-write 1 and min-replicas-max-lag 10, and fix lagging replicas."),
    )


def _access(server: RedisServer) -> Finding | None:
    """Report a server that is open to the network without authentication."""
    if server.has_password is None:
        return None
    if server.has_password:
        return Finding.ok("redis.access", _("authentication is required"))
    if server.is_local and not _is_exposed(server):
        return Finding.ok("redis.access", _("no password, local access only"))
    return Finding.problem(
        "redis.access",
        _("no password, and reachable over the network at %s") % server.address
        if not server.is_local
        else _("no password, protected-mode is off, and listening on %s")
        % (server.setting("bind") or "*"),
        consequence=_("Anyone who can reach the port can acquire, release or forge locks."),
        fix=_("Set a password or ACL users, and restrict access with a firewall."),
    )


def _encryption(server: RedisServer) -> Finding | None:
    """Warn about a remote connection without TLS."""
    if server.is_local:
        return None
    if server.is_encrypted:
        return Finding.ok("redis.encryption", _("the connection uses TLS"))
    return Finding.warning(
        "redis.encryption",
        _("the connection to %s is not encrypted") % server.address,
        consequence=_(
            "Anyone who can intercept the traffic can read the password and control the locks."
        ),
        fix=_("Use rediss:// in LOCATION, or a private network."),
    )


def _clients(server: RedisServer) -> Finding | None:
    """Warn if the server is close to its connection limit."""
    limit, used = server.number("maxclients"), server.number("connected_clients")
    if not limit or used < limit * _NEARLY_FULL:
        return None
    return Finding.warning(
        "redis.clients",
        _("%(used)s of %(limit)s connections in use")
        % {"used": group_digits(used), "limit": group_digits(limit)},
        consequence=_("A node that cannot connect works without locks."),
        fix=_("Increase maxclients, or decrease max_connections in CACHES."),
    )


_SERVER_RULES = (
    _version,
    _readable,
    _role,
    _eviction,
    _memory,
    _persistence,
    _saving,
    _replicas,
    _access,
    _encryption,
    _clients,
)


def evaluate_server(server: RedisServer) -> list[Finding]:
    findings = filter(None, (rule(server) for rule in _SERVER_RULES))
    return [dataclasses.replace(finding, subject=server.subject) for finding in findings]


def evaluate_latency(subject: str, measured_ms: Sequence[float]) -> Finding:
    """Warn if the p99 latency exceeds 2 ms."""
    ordered = sorted(measured_ms)
    p50, p99 = (ordered[math.ceil(len(ordered) * part) - 1] for part in (0.5, 0.99))
    params = {
        "p50": formats.number_format(p50, 2),
        "p99": formats.number_format(p99, 2),
        "count": len(ordered),
    }
    text = _("latency: median %(p50)s ms, p99 %(p99)s ms (pings: %(count)d)") % params
    if p99 <= LATENCY_LIMIT_MS:
        return Finding.ok("redis.latency", text, subject=subject)
    return Finding.warning(
        "redis.latency",
        text,
        subject=subject,
        consequence=_("Redis latency adds to the start delay of every run."),
        fix=_(
            "Check for slow commands, swapping and background saves (redis-cli --latency), or "
            "move Redis closer to the nodes."
        ),
    )


def evaluate_clock(subject: str, offset_seconds: float) -> Finding:
    """Warn about clock skew between Redis and the database."""
    text = _("clock offset from the database: %+d ms") % round(offset_seconds * 1000)
    if abs(offset_seconds) <= CLOCK_LIMIT_SECONDS:
        return Finding.ok("redis.clock", text, subject=subject)
    return Finding.warning(
        "redis.clock",
        text,
        subject=subject,
        consequence=_(
            "Locks expire by this clock, so a clock jump makes them expire early or late. "
            "The database still prevents duplicate runs."
        ),
        fix=_("Run NTP on that host, and configure it to slew instead of step."),
    )


def evaluate_stuck(subject: str, names: Sequence[str]) -> Finding:
    """Warn about locks that never expire."""
    if not names:
        text = _("every lock has a TTL")
        return Finding.ok("redis.stuck", text, subject=subject)
    return Finding.warning(
        "redis.stuck",
        _("locks without a TTL: %(count)d (%(names)s)")
        % {"count": len(names), "names": ", ".join(names[:3])},
        subject=subject,
        consequence=_("Affected schedules start late every time, and lock() never succeeds."),
        fix=_("Release them: python manage.py schedulerctl locks release NAME --reason TEXT"),
    )


def evaluate_quorum(
    instances: Mapping[str, RedisServer | None], ttl_seconds: float
) -> list[Finding]:
    """Check that a quorum's servers are reachable, distinct and not just restarted.

    ``instances`` maps each cache alias to its server, or to None if that is unreachable.
    """
    reachable = {alias: server for alias, server in instances.items() if server is not None}
    return [
        _reachability(len(reachable), len(instances)),
        *_independence(reachable),
        *_recent_restarts(reachable, ttl_seconds),
    ]


def _reachability(count: int, total: int) -> Finding:
    text = _("%(count)d of %(total)d instances are reachable") % {"count": count, "total": total}
    if count == total:
        return Finding.ok("quorum.instances", text)
    is_lost = count <= total // 2
    return Finding(
        code="quorum.instances",
        level=PROBLEM if is_lost else WARNING,
        text=text,
        consequence=_("Without a majority, schedules at the 'quorum' lock level cannot run.")
        if is_lost
        else _("Locks still work. Further failures tolerated: %d.") % (count - total // 2 - 1),
        fix=_("Restore the unreachable instances."),
        is_outage=is_lost,
    )


def _independence(reachable: Mapping[str, RedisServer]) -> list[Finding]:
    by_run_id: dict[str, list[str]] = {}
    for alias, server in reachable.items():
        if server.run_id:
            by_run_id.setdefault(server.run_id, []).append(alias)
    shared = sorted(", ".join(aliases) for aliases in by_run_id.values() if len(aliases) > 1)
    if not shared:
        text = _("each alias uses a separate server")
        return [Finding.ok("quorum.independent", text)] if by_run_id else []
    return [
        Finding.problem(
            "quorum.independent",
            _("aliases that share a server: %s") % "; ".join(shared),
            consequence=_(
                "One server has several votes, so a single failure can break the quorum or "
                "allow two holders."
            ),
            fix=_("Use a separate, unreplicated server for each alias in QUORUM_ALIASES."),
        )
    ]


def _recent_restarts(reachable: Mapping[str, RedisServer], ttl_seconds: float) -> Iterator[Finding]:
    restarted = [
        alias
        for alias, server in reachable.items()
        if server.info is not None and server.number("uptime_in_seconds") <= ttl_seconds
    ]
    if not restarted:
        return
    yield Finding.warning(
        "quorum.restarted",
        _("restarted within the last TTL: %s") % ", ".join(restarted),
        consequence=_("A restarted instance may have lost locks, so it does not vote for one TTL."),
        fix=_("If the restart was unexpected, check the Redis log."),
    )


def _is_lagging(server: RedisServer, key: str) -> bool:
    replica = (server.info or {}).get(key)
    if not isinstance(replica, Mapping):
        return False
    lag = int(replica.get("lag") or 0)
    return replica.get("state") != "online" or lag > _REPLICA_LAG_SECONDS


def _is_exposed(server: RedisServer) -> bool:
    addresses = (server.setting("bind") or "").split()
    is_open = server.setting("protected-mode") == "no"
    if (0,) < server.version < (7,):
        # Before Redis 7, no address means all of them, and any address turns protected mode off.
        is_open = is_open or bool(addresses)
        addresses = addresses or ["*"]
    return is_open and not all(_LOOPBACK.fullmatch(address) for address in addresses)
