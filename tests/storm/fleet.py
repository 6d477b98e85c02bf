"""Nodes of each kind, a Celery worker and a caller of tasks, under a process manager."""

import contextlib
import os
import signal
from pathlib import Path

from tests.hosts.environments import Environment
from tests.replication import PostgresPair
from tests.services.mysql import MySQLServer
from tests.services.proxy import tcp_proxy
from tests.services.redis import redis_server
from tests.services.redis_failover import RedisPair

# The Redis transport of kombu imports "packaging" without requiring it.
ENVIRONMENT = Environment("storm", ("PyMySQL", "celery[redis]"), extras=("postgres", "celery"))
LEASE_SECONDS = 6
SEED = int(os.environ.get("DISTCRON_STORM_SEED", 1))
DATABASES = {
    "postgresql": lambda: PostgresPair("max_connections = 300", "fsync = on"),
    "mysql": MySQLServer,
}
POLICIES = {
    "shop.tasks.repeatable": {"delivery": "at_least_once"},
    "shop.tasks.retried": {"max_attempts": 2, "backoff": "fixed", "backoff_delays": [1]},
    "shop.tasks.write": {"delivery": "transactional"},
}
SETTINGS = """
    import os
    from celery import Celery

    DATABASES["default"]["PORT"] = os.getenv("STORM_DATABASE", DATABASES["default"]["PORT"])
    CACHES = {{"default": {{"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}}}
    for alias, url in zip(["q1", "q2", "q3"], {quorum!r}):
        CACHES[alias] = {{"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url}}
    mailer = "django.core.mail.backends.filebased.EmailBackend"
    MAILERS["default"] = dict(BACKEND=mailer, OPTIONS=dict(file_path=BASE_DIR / "mail"))
    DISTCRON.update(
        REDIS_URL=f"redis://127.0.0.1:{{os.getenv('STORM_REDIS', {redis})}}/0",
        QUORUM_ALIASES=["q1", "q2", "q3"],
        CELERY_QUEUES=["celery"],
        CELERY_RESEND_SECONDS=10,
        NODE_LEASE_SECONDS={lease},
        LOCK_TTL_SECONDS={lease},
        HEARTBEAT_SECONDS=1.5,
        DRAIN_SECONDS=2,
        NOTIFY=["ops@example.com"],
        NOTIFY_GATHER_SECONDS=5,
    )
    TASKS = {{
        "default": {{
            "BACKEND": "distcron_app.task_backend.Backend",
            "QUEUES": ["default", "celery"],
            "OPTIONS": {{"POLICIES": {policies!r}}},
        }}
    }}
    app = Celery("storm", broker={broker!r})
    app.autodiscover_tasks()
"""


def processes_with(variable):
    """Return the live processes that have ``NAME=value`` in their environment."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if variable.encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                found.append(int(pid))
    return found


def send(pids, signum):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signum)


def children(pids):
    found = []
    for pid in pids:
        with contextlib.suppress(OSError):
            found += map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    return found


class Member:
    """A supervised program with its own network paths to the database and to Redis."""

    def __init__(self, fleet, stack, name, *arguments):
        self.host, self.arguments = fleet.host, arguments
        self.name = f"{name}-{fleet.database.port}"
        self.database = stack.enter_context(tcp_proxy(fleet.database.port))
        self.redis = stack.enter_context(tcp_proxy(fleet.redis.address.port))
        self.release = "old"
        self.process = None
        self.main_pids = set()
        stack.callback(lambda: send(self.pids(), signal.SIGKILL))

    def pids(self):
        return processes_with(f"STORM_MEMBER={self.name}")

    def is_ready(self):
        if not self.process.is_running:
            return False
        with open(self.process.log, errors="replace") as log:
            return any('"started"' in line or " ready." in line for line in log)

    def supervise(self):
        if self.process is None or not self.process.is_running:
            env = {
                "DJANGO_SETTINGS_MODULE": "mysite.settings",
                "STORM_MEMBER": self.name,
                "STORM_RELEASE": self.release,
                "STORM_DATABASE": str(self.database.port),
                "STORM_REDIS": str(self.redis.port),
            }
            self.process = self.host.spawn(self.host.python, *self.arguments, env=env)
            self.main_pids.add(self.process.pid)


class Fleet:
    def __init__(self, make_host, stack, database, tasks="host_tasks.py", policies=POLICIES):
        self.database = stack.enter_context(database)
        self.redis = stack.enter_context(RedisPair())
        self.broker, *self.quorum = (stack.enter_context(redis_server()) for _ in range(4))
        self.host = make_host(
            ENVIRONMENT,
            database=database.url,
            jobs=Path(__file__).with_name("host_jobs.py").read_text(),
            files={"shop/tasks.py": Path(__file__).with_name(tasks).read_text()},
            settings=SETTINGS.format(
                quorum=[server.url for server in self.quorum],
                redis=self.redis.address.port,
                broker=self.broker.url,
                lease=LEASE_SECONDS,
                policies=policies,
            ),
        )
        node = ("manage.py", "runscheduler", "--log=json")
        self.nodes = [Member(self, stack, f"node{number}", *node) for number in range(3)]
        # Each of its slots can keep a core busy with loading.
        fresh = ("--fresh", "--processes=1", "--threads=2")
        self.fresh = Member(self, stack, "fresh", *node, *fresh)
        self.sleeping = Member(self, stack, "sleeping", *node, *fresh, "--sleep", "--name=sleeping")
        self.nodes += [self.fresh, self.sleeping]
        worker = "-m celery -A mysite.settings:app worker -c 2 -l INFO --without-mingle"
        self.celery = Member(self, stack, "celery", *worker.split())
        enqueue = "from shop import tasks; tasks.enqueue_until_asked_to_stop()"
        self.caller = Member(self, stack, "caller", "manage.py", "shell", "-c", enqueue)
        self.members = [*self.nodes, self.celery, self.caller]
        self.replicated = [database] if isinstance(database, PostgresPair) else []
        for pair in self.replicated:
            pair.on_promotion = self._change_address

    def _change_address(self):
        self.host.database = self.database.url
        self.host.env["STORM_DATABASE"] = str(self.database.port)
        for member in self.members:
            member.database.target_port = self.database.port

    def supervise(self):
        for member in self.members:
            member.supervise()

    def wait_for(self, condition, what):
        return self.host.wait_for(lambda: self.supervise() or condition(), what)
