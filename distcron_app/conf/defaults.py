"""The ``Config`` dataclass: every ``DISTCRON`` setting with its default, and the fixed limits."""

import dataclasses
import os
import socket
import tempfile

from django.conf import settings
lazy from django.db import connections

from distcron_app.conf.channels import Channel
from distcron_app.conf.validators import STANDARD, STRICT_PARTS
from distcron_app.platforms import user_id

_DEPLOY_GRACE_PERIODS = 10
# The default numbers of worker processes. A burst of tasks takes a database connection for each.
_MIN_TASK_WORKERS, _MAX_WORKERS = 4, 16
# SQLite has one write lock, for which more tasks would keep the site and each other waiting.
_SQLITE_TASK_WORKERS = 2
# For workers that each have several slots.
_SHARED_WORKERS = 2
# The drain period without DRAIN_SECONDS. A stop timeout of an hour leaves another minute for the
# node to record the runs that it cuts off, and for the server of --with to finish its requests.
LONG_DRAIN_SECONDS = 3540.0
# Without DRAIN_SECONDS, how long a stop waits for what another node can do again.
SHORT_DRAIN_SECONDS = 25.0
# Jobs that are cancelled at the end of a drain have this long before they are killed.
CANCEL_GRACE_SECONDS = 2.0
# A node warns if its host clock differs from the database clock by more than this.
CLOCK_OFFSET_ALERT_MS = 2000


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of one deployment. Field names are the keys of ``DISTCRON`` in lower case."""

    # Prefix of every key in Redis; nodes with different namespaces do not exclude each other.
    namespace: str = "distcron"
    # "auto" means "redis" if redis_url is set or the cache alias exists, and "file" otherwise.
    # "none" takes no locks and relies on the database alone.
    lock_backend: str = "auto"
    # URL of the Redis server for locks. Takes precedence over redis_alias.
    redis_url: str = dataclasses.field(default="", repr=False)
    # Alias of a Redis cache (django-redis or Django's own) whose server holds the locks.
    redis_alias: str = "distcron"
    # Cache aliases of three or more independent Redis instances, for the "quorum" lock level.
    quorum_aliases: tuple[str, ...] = ()
    # How often to retry a quorum lock after a split vote, in which no node won a majority, and the
    # delay before each retry (with 50% jitter).
    quorum_retries: int = 3
    quorum_retry_delay_ms: int = 200
    # Database alias for the "critical" level. It must not use a transaction pooler.
    # Unless it is set, the parser fills in the alias of distcron's tables.
    lock_database: str = "default"
    # Custom lock levels: for each name, the backends that must all grant the lock, in order.
    lock_levels: tuple[tuple[str, tuple[str, ...]], ...] = ()
    # Where the file backend keeps its lock files; must be on a local disk.
    lock_directory: str = ""
    # TTL of a schedule's lock. It is renewed every third of this time.
    lock_ttl_seconds: float = 15.0
    # A node whose heartbeat is older than this is dead.
    node_lease_seconds: float = 15.0
    heartbeat_seconds: float = 5.0
    # A run that is later than this is a misfire.
    misfire_grace_seconds: float = 30.0
    # How often cron or a platform starts "runscheduler --once"; 0 if nodes run continuously.
    trigger_interval_seconds: int = 0
    # The most worker processes of a node for schedules and for tasks; see ``schedule_workers`` and
    # ``task_workers``. Each executes ``threads`` runs at once.
    processes: int | None = None
    task_processes: int | None = None
    threads: int = 1
    # Concurrent runs of shared_loop jobs on each event loop.
    async_concurrency: int = 1000
    # Queues that the node serves; empty means all.
    queues: tuple[str, ...] = ()
    # The Celery app, as for "celery -A". If empty, it is chosen from the imported apps.
    celery_app: str = ""
    # Queues whose runs are sent to the Celery queue of the same name instead of run by a node.
    celery_queues: tuple[str, ...] = ()
    # A run that Celery has not started after this time is sent again, since brokers can lose
    # messages.
    celery_resend_seconds: int = 900
    # Names or patterns of the Celery tasks and Django tasks that schedules may send.
    celery_tasks: tuple[str, ...] = ()
    django_tasks: tuple[str, ...] = ()
    # A run whose task has reported no outcome after this time is lost.
    task_result_seconds: int = 86_400
    # Slots per node that are reserved for runs of at least reserved_priority.
    reserved_slots: int = 0
    reserved_priority: int = 50
    # Replace a worker process after this many runs or above this memory use; 0 disables it.
    worker_max_runs: int = 10_000
    max_retired_nodes: int = 4
    worker_max_memory_mb: int = 0
    # How long a worker keeps an unused database connection for later runs; 0 disables reuse.
    connection_idle_seconds: float = 10.0
    # "auto" forks the workers if that is safe, and otherwise spawns a new interpreter for each.
    # "fresh" starts a new interpreter for each attempt, and keeps no idle workers.
    worker_start_method: str = "auto"
    # How long a stop waits for running jobs. If None, that depends on whether they may be repeated.
    drain_seconds: float | None = None
    # Maximum number of occurrences claimed in one transaction.
    batch_size: int = 1000
    # Polling interval: the longest time to notice an edit without a wake-up message.
    poll_seconds: float = 1.0
    # Display name of the node. Its identity is a new UUID per process.
    node_name: str = ""
    # Management commands that the job "distcron.management_command" may run.
    management_commands: tuple[str, ...] = ("clearsessions",)
    # Programs (absolute paths) that the job "distcron.shell_command" may run; empty: none.
    shell_commands: tuple[str, ...] = ()
    # Variables ("NAME=value", or "NAME" for any value) and directories allowed for those programs.
    shell_environment: tuple[str, ...] = ()
    shell_directories: tuple[str, ...] = ()
    # Captured output kept per run; the rest is cut with a marker.
    output_limit_bytes: int = 262_144
    # Dotted paths of the middleware around each attempt, outermost first.
    job_middleware: tuple[str, ...] = ()
    # Schedule keys or patterns for which the Sentry middleware sends cron monitor check-ins.
    sentry_monitors: tuple[str, ...] = ()
    # Retention in days; 0 is forever. Failed and lost runs are kept at least as long as others.
    keep_days: int = 30
    keep_failed_days: int = 90
    # Retention by count per schedule; 0 is unlimited. keep_failed covers failed and lost runs, and
    # keep_succeeded all others.
    keep_succeeded: int = 0
    keep_failed: int = 0
    # Days after which a finished one-off schedule is deleted with its runs; 0 is never.
    keep_one_off_days: int = 0
    # Whether "migrate" syncs the schedules defined in code to the database.
    sync_on_migrate: bool = True
    create_default_groups: bool = True
    # Apps whose "jobs" module is unrelated to distcron and must not be imported at startup.
    autodiscover_exclude: tuple[str, ...] = ()
    # Shown at the top of each page, and compared with each schedule's environments.
    environment: str = ""
    environment_color: str = "grey"
    # The environments of the schedules that name none; empty means everywhere.
    default_environments: tuple[str, ...] = ()
    # The project's version, for deployment markers in charts.
    release: str = ""
    # Access to /metrics requires this token, or one of these IP addresses or networks.
    metrics_token: str = ""
    metrics_clients: tuple[str, ...] = ()
    # Number of schedules with their own series in /metrics; the others share one.
    metrics_schedules: int = 200
    # Base URL for links in notifications, such as "https://example.com".
    site_url: str = ""
    notify_channels: tuple[Channel, ...] = ()
    # Default recipients: channel names and email addresses.
    notify: tuple[str, ...] = ()
    # Default events to notify on.
    notify_on: tuple[str, ...] = ("failed", "lost", "paused", "recovered")
    # Minimum interval between reminders about a schedule that keeps failing.
    notify_remind_hours: int = 12
    # Events within this time after a notification are batched into one.
    notify_gather_seconds: int = 60
    # A schedule is blocked once this many runs in a row could not start; 0 disables the check.
    blocked_after_skips: int = 3
    # Dead man's switch: the nodes request ping_url every ping_seconds. ping_schedules has the URLs
    # for single schedules, by key.
    ping_url: str = dataclasses.field(default="", repr=False)
    ping_seconds: int = 60
    ping_schedules: tuple[tuple[str, str], ...] = dataclasses.field(default=(), repr=False)

    @property
    def label(self) -> str:
        """Return the node's label, by default the host name."""
        return self.node_name or socket.gethostname()

    @property
    def lock_path(self) -> str:
        """Return the directory for locks and wake-ups. By default, each system user has one."""
        if self.lock_directory:
            return self.lock_directory
        try:
            parent = tempfile.gettempdir()
        except OSError:
            # No temporary directory is writable. Do not fail here, because that matters only when a
            # lock is taken.
            parent = os.environ.get("TMPDIR") or "/tmp"  # noqa: S108
        return os.path.join(parent, f"{self.namespace}-locks-{user_id()}")

    @property
    def has_chosen_locks(self) -> bool:
        """Return whether the project has chosen the backend of the standard lock level."""
        return self.lock_backend != "auto" or STANDARD in dict(self.lock_levels)

    @property
    def effective_lock_backend(self) -> str:
        """Return ``lock_backend`` with ``auto`` resolved."""
        if self.lock_backend != "auto":
            return self.lock_backend
        return "redis" if self.redis_url or self.redis_alias in settings.CACHES else "file"

    @property
    def redis_source(self) -> str:
        """Return the URL or cache alias of the lock server. It may contain a password."""
        return self.redis_url or self.redis_alias

    @property
    def levels(self) -> dict[str, tuple[str, ...]]:
        """Return each configured lock level with its backends, whether or not it is usable."""
        backend = self.effective_lock_backend
        gate = "redlock" if self.quorum_aliases else backend
        levels: dict[str, tuple[str, ...]] = {STANDARD: (backend,)}
        if self.quorum_aliases:
            levels["quorum"] = ("redlock",)
        levels["critical"] = ("database",) if gate == "none" else (gate, "database")
        return levels | dict(self.lock_levels)

    @property
    def uses_redis(self) -> bool:
        """Return whether a lock level uses Redis."""
        return any("redis" in parts or "redlock" in parts for parts in self.levels.values())

    @property
    def strict_levels(self) -> list[str]:
        """Return the lock levels whose runs must wait if their lock backend is unavailable."""
        return [name for name, parts in self.levels.items() if not STRICT_PARTS.isdisjoint(parts)]

    @property
    def schedule_workers(self) -> int:
        """Return the most worker processes for the runs of schedules."""
        return self.processes or (_SHARED_WORKERS if self.threads > 1 else _MAX_WORKERS)

    @property
    def task_workers(self) -> int:
        """Return the most worker processes for tasks. By default, this host decides."""
        if self.task_processes or self.processes or self.threads > 1:
            return self.task_processes or self.schedule_workers
        if connections["default"].vendor == "sqlite":
            return _SQLITE_TASK_WORKERS
        return min(max(_MIN_TASK_WORKERS, os.process_cpu_count() or 1), _MAX_WORKERS)

    @property
    def loop_workers(self) -> int:
        """Return the most worker processes with a shared event loop."""
        return self.processes or _SHARED_WORKERS

    @property
    def slots(self) -> int:
        """Return how many runs of schedules this node executes at once."""
        return self.schedule_workers * self.threads

    @property
    def task_slots(self) -> int:
        return self.task_workers * self.threads

    @property
    def long_drain_seconds(self) -> float:
        """Return the drain period: how long a stop waits for a run that cannot be repeated."""
        return LONG_DRAIN_SECONDS if self.drain_seconds is None else self.drain_seconds

    @property
    def short_drain_seconds(self) -> float:
        """Return how long a stop waits for anything else."""
        return SHORT_DRAIN_SECONDS if self.drain_seconds is None else self.drain_seconds

    @property
    def channels(self) -> dict[str, Channel]:
        """Return the notification channels by name."""
        return {channel.name: channel for channel in self.notify_channels}

    @property
    def resolving_channels(self) -> set[str]:
        """Return the names of the PagerDuty channels, whose alerts stay open until resolved."""
        return {channel.name for channel in self.notify_channels if channel.format == "pagerduty"}

    def allowed_delay_seconds(self, grace_seconds: float | None = None) -> float:
        """Return how long a due run may wait: the trigger interval plus a grace period.

        ``grace_seconds`` is a schedule's misfire grace period, if it has one.
        """
        return self.trigger_interval_seconds + (grace_seconds or self.misfire_grace_seconds)

    @property
    def deploy_allowance_seconds(self) -> float:
        """Return how long the schedules and the nodes' code may disagree during a deploy."""
        return self.allowed_delay_seconds(_DEPLOY_GRACE_PERIODS * self.misfire_grace_seconds)

    def serves(self, queue: str) -> bool:
        """Return True if a node with these settings serves ``queue``."""
        return not self.queues or queue in self.queues

    @property
    def dispatched_queues(self) -> tuple[str, ...]:
        """Return the queues whose runs this node sends to Celery."""
        return tuple(filter(self.serves, self.celery_queues))
