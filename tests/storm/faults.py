"""The kinds of fault. Each is a generator: break, yield the duration in seconds, repair."""

import contextlib
import resource
import signal
import time
from dataclasses import dataclass

from tests.storm.fleet import LEASE_SECONDS, children, send

FAULTS = []
LONG = LEASE_SECONDS * 2


def fault(targets):
    """Register a fault for the members or servers in the fleet's attribute ``targets``."""
    return lambda function: FAULTS.append((function, targets)) or function


@fault("fresh")
@fault("nodes")
def kill_node(node):
    node.process.popen.kill()
    yield 0.5


@fault("nodes")
def kill_process_group(node):
    send([-node.process.pid], signal.SIGKILL)
    yield 0.5


@fault("fresh")
@fault("nodes")
def kill_template(node):
    send(children([node.process.pid]), signal.SIGKILL)
    yield 3


@fault("nodes")
def kill_workers(node):
    send(children(children([node.process.pid])), signal.SIGKILL)
    yield 0


@fault("members")
def deploy_or_roll_back(member):
    member.release = "new" if member.release == "old" else "old"
    member.process.popen.terminate()
    yield 5


@fault("nodes")
def terminate_all_processes(node):
    send(node.pids(), signal.SIGTERM)
    yield 5


@fault("nodes")
def fill_log(node):
    """The log cannot grow, as on a full disk."""

    def limit(pids, size):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))

    limit([node.process.pid] if node.process.is_running else [], 0)
    yield 5
    # A process that has started meanwhile has inherited the limit. The second pass reaches any
    # that was forked during the first.
    for _ in range(2):
        limit(node.pids(), resource.RLIM_INFINITY)


@fault("nodes")
def refuse_new_database_connections(node):
    node.database.refuse_new()
    yield LONG
    node.database.accept()


@fault("nodes")
def add_latency(node):
    for proxy in (node.database, node.redis):
        proxy.delay_seconds, proxy.jitter_seconds = 0.12, 0.06
    yield LONG
    for proxy in (node.database, node.redis):
        proxy.delay_seconds = proxy.jitter_seconds = 0


@fault("nodes")
def freeze_node(node):
    pids = node.pids()
    send(pids, signal.SIGSTOP)
    yield LONG
    send(pids, signal.SIGCONT)


@fault("nodes")
def partition_from_database(node):
    node.database.refuse()
    yield LONG
    node.database.accept()


@fault("nodes")
def partition_from_database_and_redis(node):
    node.database.partition()
    node.redis.partition()
    yield LONG
    node.database.heal()
    node.redis.heal()


@fault("members")
def partition_from_redis(member):
    member.redis.refuse()
    yield 4
    member.redis.accept()


@fault("nodes")
def silence_database_connections(node):
    node.database.silence()
    yield LONG
    node.database.cut()


@fault("members")
def cut_connections(member):
    member.database.cut()
    member.redis.cut()
    yield 0


@fault("members")
def lose_commit_reply(member):
    member.database.drop_next_reply(b"COMMIT")
    yield 0


def crash(server, seconds):
    server.kill9()
    yield seconds
    server.start()


@fault("database")
def crash_database(server):
    yield from crash(server, 0)


def fail_over(pair, old_primary):
    old = pair.fail_over(old_primary)
    yield 8
    if old.is_running:
        old.kill9()
    old.close()
    pair.add_replica()


@fault("replicated")
def fail_over_from_killed_primary(pair):
    yield from fail_over(pair, "killed")


@fault("replicated")
def fail_over_from_read_only_primary(pair):
    yield from fail_over(pair, "read_only")


@fault("redis")
def crash_redis(pair):
    yield from crash(pair.primary, 2)


@fault("redis")
def fail_over_redis(pair):
    """The old primary stays up as a replica, and keeps its connections."""
    pair.fail_over()
    yield 5


@fault("quorum")
def crash_quorum_member(server):
    yield from crash(server, 5)


@fault("broker")
def crash_broker(server):
    yield from crash(server, 1)


@fault("redis")
def flush_redis(pair):
    with pair.primary.client() as client:
        client.flushall()
    yield 0


@fault("quorum")
def freeze_quorum_member(server):
    server.pause()
    yield 5
    server.resume()


@fault("celery")
def kill_celery(worker):
    send([-worker.process.pid], signal.SIGKILL)
    yield 0.5


@fault("host")
def crash_in_job(host):
    (host.path / "crash").touch()
    yield 0


@fault("host")
def reject_outcomes(host):
    """While this file exists, jobs return a result, which a trigger rejects."""
    (host.path / "return-result").touch()
    yield 4
    (host.path / "return-result").unlink()


EDIT = """
import datetime
from distcron_app.jobs.workloads import SCHEDULES
for pk in Schedule.objects.of(SCHEDULES).values_list("pk", flat=True)[::7]:
    schedule = Schedule.objects.get(pk=pk)
    schedule.ends_at = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=9)
    schedule.save()
"""


@fault("host")
def edit_schedules(host):
    host.spawn(host.python, "manage.py", "shell", "-c", EDIT)
    yield 0


@dataclass
class Injected:
    kind: str
    target: str
    start: float
    end: float


class Injector:
    """Injects every kind in turn, in random order. Faults on different targets overlap."""

    def __init__(self, fleet, dice, kinds=FAULTS):
        self.fleet, self.dice = fleet, dice
        self.history = []
        self._faults = [each for each in kinds if getattr(fleet, each[1])]
        self._deck = []
        self._active = {}

    def inject_many(self, count, seconds_between):
        """Inject ``count`` faults, wait until all are repaired, and return their history."""

        def inject_when_due():
            self.repair()
            last = self.history[-1].start if self.history else 0
            return time.time() - last >= seconds_between and self.inject()

        for _ in range(count):
            self.fleet.wait_for(inject_when_due, "the next fault")
        self.fleet.wait_for(self.repair, "the last repair")
        return self.history

    def inject(self):
        """Start the next fault that has an intact target; return whether there was one."""
        self._deck = self._deck or self.dice.sample(self._faults, len(self._faults))
        for function, name in self._deck:
            found = getattr(self.fleet, name)
            targets = list(filter(self._is_intact, found if isinstance(found, list) else [found]))
            if targets:
                self._deck.remove((function, name))
                target, start = self.dice.choice(targets), time.time()
                steps = function(target)
                label = getattr(target, "name", name)
                self.history.append(Injected(function.__name__, label, start, start + next(steps)))
                self._active[target] = (steps, self.history[-1])
                return True
        return False

    def repair(self):
        """Repair the faults that have expired; return whether none is left."""
        for target, (steps, injected) in list(self._active.items()):
            if time.time() >= injected.end:
                next(steps, None)
                injected.end = time.time()
                del self._active[target]
        return not self._active

    def _is_intact(self, target):
        is_starting = target in self.fleet.members and not target.is_ready()
        return target not in self._active and not is_starting
