"""Hot restarts of two nodes with faults in the middle, checked against the jobs' own file."""

import contextlib
import random
import signal
import time
from collections import Counter

from distcron_app.workers.processes import process_children
from tests.hosts.databases import create_database
from tests.hosts.hot_releases import Releases
from tests.processes import working_in
from tests.services.postgres import postgres_cluster
from tests.services.redis import redis_server
from tests.storm.fleet import SEED, send

# Each strikes once while the new node loads, and once when the old one has been retired.
FAULTS = ("parent", "old", "new", "database", "hangup")
INTERVAL = 2


class Service:
    """A parent that is started again when it has exited."""

    def __init__(self, releases, name):
        self.releases, self.name = releases, name
        self.parent = releases.start(f"--name={name}")

    def node_pid(self):
        if not self.parent.is_running:
            self.parent = self.releases.start(f"--name={self.name}")
        sql = "SELECT pid FROM distcron_node WHERE name = %s AND state = 'active'"
        pids = [row["pid"] for row in self.releases.host.query(sql, [self.name])]
        return len(pids) == 1 and pids[0] in self.children() and pids[0]

    def children(self):
        return set(process_children(self.parent.pid))


def restart_with_fault(service, database, fault, is_late):
    host, parent = service.releases.host, service.parent
    old = host.wait_for(service.node_pid, "one node")
    before, retired = service.children(), len(parent.events("retired"))
    service.releases.deploy()
    caller = host.spawn("python", "manage.py", "schedulerctl", "restart")
    new = host.wait_for(lambda: service.children() - before, "the new node")
    if is_late:
        host.wait_for(lambda: parent.events("retired")[retired:], "the retirement")
    if fault == "database":
        failures = len(parent.events("database_away"))
        database.kill9()
        host.wait_for(lambda: parent.events("database_away")[failures:], "the outage")
        if not is_late:
            host.wait_for(lambda: not new & service.children(), "the new node to give up")
        database.start()
    elif fault == "hangup":
        parent.popen.send_signal(signal.SIGHUP)
    else:
        send({"parent": [parent.pid], "old": [old], "new": new}[fault], signal.SIGKILL)
    host.wait_for(lambda: service.node_pid() and not caller.is_running, "the caller")
    may_fail = fault == "parent" or (fault, is_late) == ("new", False) or fault == "database"
    assert caller.popen.returncode in ((0, 1) if may_fail else (0,)), caller.output


def test_restarts_with_faults_double_nothing_and_leave_no_process(make_host):
    with contextlib.ExitStack() as stack:
        database = stack.enter_context(postgres_cluster("fsync = on"))
        redis = stack.enter_context(redis_server())
        host = make_host(database=create_database(database))
        stack.callback(host.close)
        host.add_settings(f"DISTCRON.update(REDIS_URL={redis.url!r}, DRAIN_SECONDS=2)")
        host.add_settings("DISTCRON.update(MAX_RETIRED_NODES=10)")
        releases = Releases(host)
        releases.deploy()
        # Only the database's outages reach this service, so its job must survive everything.
        spared = Service(releases, "spared")
        releases.begin("invoices", arguments={"seconds": 9000, "obeys": False})
        victim = Service(releases, "victim")
        often = {"kind": "interval", "interval_seconds": INTERVAL, "misfire": "run_all"}
        tick = {**often, "job": "shop.tick", "overlap": "allow"}
        busy = {**often, "job": "shop.hold", "misfire": "skip", "arguments": {"seconds": 12}}
        host.create_schedules(
            once=tick,
            surely={**tick, "delivery": "at_least_once"},
            **{f"busy{number}": busy for number in range(4)},
        )

        cases = [(fault, is_late) for fault in FAULTS for is_late in (False, True)]
        random.Random(SEED).shuffle(cases)
        for case in cases:
            restart_with_fault(victim, database, *case)
            pending = "SELECT id FROM distcron_noderestart WHERE ended_at IS NULL AND parent_id IN "
            pending += "(SELECT parent_id FROM distcron_node WHERE state = 'active')"
            host.wait_for(lambda sql=pending: not host.query(sql), "the requests to end")

        releases.deploy()
        assert len(releases.restart()) == 2
        ended_at = time.time()
        assert releases.running_release() == releases.number
        assert releases.finish("invoices")["lazy"] == 1

        def has_no_gap():
            times = {each["at"] for each in releases.effects("tick", "surely")}
            return times.issuperset(range(min(times), int(ended_at), INTERVAL))

        host.wait_for(has_no_gap, "a run for every scheduled time")
        assert [service.parent.stop() for service in (spared, victim)] == [0, 0]
        host.wait_for(lambda: not working_in(host.path), "all processes to exit")

    starts = [*releases.effects("tick", "once"), *releases.effects("begin")]
    assert set(Counter((each["key"], each["at"]) for each in starts).values()) == {1}
    assert {each["release"] == each["lazy"] for each in releases.effects("end")} == {True}
