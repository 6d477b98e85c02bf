"""A node's part in a hot restart, and its life as a retired node."""

import uuid

import pytest
from django.db import OperationalError
from django.test.utils import CaptureQueriesContext

from distcron_app.clock import Clock
from distcron_app.database.connection import connection
from distcron_app.lifecycle.node_controls import request_restart
from distcron_app.models import AuditEntry, Node, NodeRestart, Run
from distcron_app.operations.runs import cancel_run
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.scheduler.hot_restart import ParentLink
from tests.factories import make_node, make_run
from tests.integration.scheduler.loops import Loop
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db(transaction=True)

PARENT = uuid.UUID(int=1)


class HotLoop(Loop):
    def __init__(self, restart_id=None, started_at=None, **settings):
        self.reports = []
        self.link = ParentLink(
            parent_id=PARENT,
            started_at=Clock().monotonic() if started_at is None else started_at,
            restart_id=restart_id,
            report=lambda **fields: self.reports.append(fields),
            hide_secrets=lambda text: text.replace("hunter2", "••••"),
        )
        super().__init__(1, parent=self.link, **settings)
        self.shutdown = self.scheduler._shutdown
        self.scheduler._session.totals.begin(self.node_id)

    def step(self, **message):
        self.link.inbox.append(message)
        self.scheduler._sweeper.request_sweep()
        self.scheduler._run_once()
        self.scheduler._publish_status()

    @property
    def row(self):
        return Node.objects.get(pk=self.node_id)


def test_a_new_node_answers_only_the_requests_from_before_its_load():
    old = HotLoop()
    _first, second = request_restart(PARENT, 5), request_restart(PARENT, None)
    foreign = request_restart(uuid.uuid4(), None)
    old.step()
    late = request_restart(PARENT, None)
    old.step()
    assert old.reports == [{"restart": {"id": second.pk, "drain_seconds": 5}}]
    new = HotLoop(second.pk)
    new.step()
    assert new.reports == [{"ready": True}, {"restart": {"id": late.pk, "drain_seconds": None}}]
    assert set(NodeRestart.objects.filter(ended_at=None)) == {foreign, late}


@pytest.mark.parametrize(("age", "name", "count"), [(600, "", 1), (-600, "", 0), (600, "qa", 0)])
def test_a_node_makes_up_once_for_a_restart_since_its_parent_started(settings, age, name, count):
    ctl("restart", "--drain-seconds=5")
    settings.DISTCRON = {**settings.DISTCRON, "ENVIRONMENT": name}
    for _start in range(2):
        loop = HotLoop(started_at=Clock().monotonic() - age)
        loop.step()
        assert [each["restart"]["drain_seconds"] for each in loop.reports] == [5] * count
    assert NodeRestart.objects.filter(parent_id=PARENT).count() == count


def test_a_new_node_is_not_ready_and_claims_nothing_until_it_has_swept():
    def refuse(execute, sql, *arguments):
        if "distcron_noderestart" in sql:
            raise OperationalError("the server has gone away")
        return execute(sql, *arguments)

    new = HotLoop(request_restart(PARENT, None).pk)
    with connection.execute_wrapper(refuse), pytest.raises(OperationalError):
        new.step()
    assert (new.reports, new.scheduler._is_ready()) == ([], False)
    new.step()
    assert (new.reports, new.scheduler._is_ready()) == ([{"ready": True}], True)


def test_a_new_node_takes_over_only_when_its_workers_are_ready():
    new = HotLoop(request_restart(PARENT, None).pk)
    new.pool.is_warm = False
    new.step()
    assert (new.reports, new.scheduler._is_ready()) == ([], False)
    new.pool.is_warm = True
    new.step()
    assert (new.reports, new.scheduler._is_ready()) == ([{"ready": True}], True)


@pytest.mark.parametrize(("running", "warmed"), [(0, 1), (3, 3)])
def test_a_new_node_loads_workers_for_the_tasks_of_the_old_one(monkeypatch, running, warmed):
    new, old = HotLoop(request_restart(PARENT, None).pk), make_node(parent_id=PARENT)
    for node in [old] * running + [make_node()]:
        make_run(state="running", trigger="task", job="task:shop.send", node=node)
    monkeypatch.setattr("distcron_app.jobs.registry.has_job", lambda _condition: True)
    new.step()
    assert new.pool.warmed_tasks == warmed


def test_a_failure_is_masked_and_shown_until_a_restart_works():
    loop = HotLoop()
    loop.step(hangup=True)
    assert AuditEntry.objects.get().verb == "restart_node"
    stderr = "Traceback (most recent call last):\n  File x\nKeyError: hunter2\0\nbye\n"
    loop.step(failed=loop.reports[0]["restart"]["id"], stderr=stderr)
    assert loop.reports[1]["failed_restart"]["error"].startswith("KeyError: ••••")
    assert NodeRestart.objects.get().error.startswith("KeyError: ••••")
    assert (loop.row.state, "KeyError: ***" in loop.row.alert) == ("active", True)
    loop.step(hangup=True)
    new = HotLoop(loop.reports[2]["restart"]["id"])
    new.step()
    assert new.row.alert == ""


@pytest.mark.parametrize(
    "end", ["", "Traceback (most recent call last):\n  File x\nSystemExit: 2\n"]
)
def test_a_release_that_prints_its_reason_and_exits_is_quoted(end):
    stderr = f"usage\nunknown flag\n{end}>>> >>> ... ... "
    HotLoop().step(failed=request_restart(PARENT, None).pk, stderr=stderr)
    assert NodeRestart.objects.get().error == "unknown flag"


def test_a_retired_node_starts_nothing_and_has_no_deadline(monkeypatch, tmp_path):
    monkeypatch.setenv("DISTCRON_ALIVE_FILE", str(tmp_path / "alive"))
    loop = HotLoop()
    running, waiting = loop.accept(0, 0)
    loop.step(retire=None)
    loop.pool.slots = 3
    queued = make_run(state="queued")
    loop.step()
    assert {run.pk for run in Run.objects.filter(state="queued")} == {waiting, queued.pk}
    assert (loop.in_flight, loop.pool.keeps_idle_workers) == ({running}, False)
    assert (loop.row.state, loop.row.drain_until) == ("draining", None)
    assert (loop.shutdown.seconds_left, loop.shutdown.finish_drain()) == (None, None)
    assert not read_membership().has_scheduler
    assert not (tmp_path / "alive").exists()


def test_a_retired_node_still_cancels_its_jobs():
    loop = HotLoop()
    (run_id,) = loop.accept(0)
    loop.step(retire=None)
    cancel_run(Run.objects.get(), reason="stuck", actor="ana", via="cli")
    loop.step()
    assert list(loop.pool.cancelled) == [run_id]


def test_a_limit_or_a_stop_can_only_shorten_the_retirement():
    loop = HotLoop(drain_seconds=25)
    loop.accept(0)
    for seconds in (None, 600, 6000, None):
        loop.step(retire=seconds)
    assert 500 < loop.shutdown.seconds_left <= 600
    assert loop.shutdown.handle_signals(1) is None
    assert 0 < loop.shutdown.seconds_left <= 25


def test_the_retirement_is_recorded_after_an_outage_and_under_a_new_id():
    def refuse(execute, sql, *arguments):
        if "retired_at" in sql:
            raise OperationalError("the server has gone away")
        return execute(sql, *arguments)

    loop = HotLoop()
    loop.accept(0)
    with connection.execute_wrapper(refuse), pytest.raises(OperationalError):
        loop.step(retire=None)
    loop.step()
    assert loop.row.retired_at
    loop.scheduler._heartbeat.fenced = True
    loop.scheduler._heartbeat.stop()  # so that the new id starts no heartbeat
    loop.step()
    node = Run.objects.get().node
    assert (node != loop.row, node.parent_id, bool(node.retired_at)) == (True, PARENT, True)


def test_a_restart_is_refused_with_the_runs_of_too_many_retired_nodes():
    old, current = HotLoop(), HotLoop(max_retired_nodes=1)
    (run_id,) = old.accept(0)
    old.step(retire=None)
    current.step(hangup=True)
    assert [list(report) for report in current.reports] == [["failed_restart"]]
    assert NodeRestart.objects.get().error.endswith(f"{Run.objects.get().schedule.key} #{run_id}")


def test_a_restart_with_a_time_limit_is_not_refused_for_too_many_retired_nodes():
    old, current = HotLoop(), HotLoop(max_retired_nodes=1)
    old.accept(0)
    old.step(retire=None)
    request = request_restart(PARENT, 1)
    current.step()
    assert current.reports == [{"restart": {"id": request.pk, "drain_seconds": 1}}]


def test_looking_for_requests_adds_no_query_to_an_idle_sweep():
    def count(loop):
        for _ in range(4):
            loop.scheduler._sweeper.request_sweep()
            with CaptureQueriesContext(connection) as queries:
                loop.scheduler._sweep_if_due()
        return len(queries)

    assert count(HotLoop()) == count(Loop(1)) > 0
