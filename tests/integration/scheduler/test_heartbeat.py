"""A node's heartbeat and lease renewal."""

import itertools
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from typing import Any

import pytest
from django.db import OperationalError, connection

from distcron_app.clock import Clock, utc_now
from distcron_app.conf import Config
from distcron_app.database import limits
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.errors import LockUnavailable
from distcron_app.lifecycle import nodes
from distcron_app.locks.base import Lease, new_owner_token, schedule_lock_name
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Node
from distcron_app.scheduler.liveness.heartbeat import Heartbeat
from distcron_app.scheduler.liveness.leases import Grant, LeaseRegistry
from tests.clock import OffsetClock
from tests.services import wait_for

pytestmark = pytest.mark.django_db(transaction=True)

# The node's lease and the locks' TTL. They only run out on the test's clock.
LEASE = 600
CONFIG = Config(
    lock_backend="memory", node_lease_seconds=LEASE, heartbeat_seconds=5, lock_ttl_seconds=LEASE
)


class HurriedClock(OffsetClock):
    """Cuts every wait short, and counts those of the heartbeat thread."""

    beats = 0

    def wait(self, event: threading.Event, seconds: float) -> bool:
        if threading.current_thread().name == "heartbeat":
            self.beats += 1
        return event.wait(0.02)


class SwitchableBackend(MemoryLockBackend):
    """A backend that can be switched off."""

    is_unavailable = False

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        self._check()
        return super().acquire(wanted, ttl_ms)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        self._check()
        return super().renew(leases, ttl_ms)

    def _check(self) -> None:
        if self.is_unavailable:
            raise LockUnavailable("memory", "switched off by the test")


class LiveNode:
    """A heartbeat with its node row, its leases and a simulated loop."""

    def __init__(self, config: Config = CONFIG) -> None:
        self.clock = HurriedClock()
        self.backend = SwitchableBackend(clock=self.clock)
        self.leases = LeaseRegistry(int(config.lock_ttl_seconds * 1000), clock=self.clock)
        self.changes: list[str] = []
        self.heartbeat = Heartbeat(
            config=config,
            clock=self.clock,
            leases=self.leases,
            on_change=lambda: self.changes.append("woken"),
        )
        self.node_id = nodes.register(config)
        self.heartbeat.start(self.node_id)

    def with_live_loop(self, condition: Callable[[], bool]) -> Callable[[], bool]:
        """Return ``condition``, with the loop alive at every check."""

        def check() -> bool:
            self.heartbeat.mark_loop_alive()
            return condition()

        return check

    def wait_for_beats(self, count: int = 2) -> None:
        """Wait until the heartbeat thread has ended ``count`` attempts, one of which had begun."""
        enough = self.clock.beats + count
        wait_for(lambda: self.clock.beats >= enough, what="the heartbeat thread")

    @property
    def row(self) -> Node:
        return Node.objects.get(pk=self.node_id)


@pytest.fixture
def node() -> Iterator[LiveNode]:
    node = LiveNode()
    yield node
    node.heartbeat.stop()


def test_the_lease_is_renewed_while_the_loop_turns(node: LiveNode) -> None:
    first = node.row.expires_at
    wait_for(node.with_live_loop(lambda: node.row.expires_at > first), what="a heartbeat")
    assert node.heartbeat.may_claim


def test_a_heartbeat_reports_the_nodes_status(node: LiveNode) -> None:
    node.heartbeat.update_stats(running=3, alert="locks unavailable", claimed_last_hour=812)
    wait_for(
        node.with_live_loop(lambda: node.row.running == 3), what="the node's stats to be stored"
    )
    assert (node.row.alert, node.row.claimed_last_hour) == ("locks unavailable", 812)
    assert 10 < node.row.memory_mb < 10_000


def test_a_node_that_was_declared_dead_notices_and_claims_nothing_more(node: LiveNode) -> None:
    Node.objects.filter(pk=node.node_id).update(state="dead")
    wait_for(
        node.with_live_loop(lambda: node.heartbeat.fenced),
        what="the node to notice that it is fenced",
    )
    assert not node.heartbeat.may_claim
    assert node.changes


def test_a_fresh_id_lifts_the_fence(node: LiveNode) -> None:
    Node.objects.filter(pk=node.node_id).update(state="dead")
    wait_for(
        node.with_live_loop(lambda: node.heartbeat.fenced),
        what="the node to notice that it is fenced",
    )
    node.node_id = nodes.register(CONFIG)
    node.heartbeat.start(node.node_id)
    first = node.row.expires_at
    wait_for(node.with_live_loop(lambda: node.row.expires_at > first), what="a heartbeat")
    assert node.heartbeat.may_claim


def test_a_loop_that_waits_for_the_database_is_not_logged_as_hung(node: LiveNode, caplog) -> None:
    for _ in range(3):
        node.heartbeat.mark_loop_waiting()
        node.clock.ahead += 0.6 * LEASE
        node.wait_for_beats()
    assert "loop_hangs" not in caplog.text

    node.clock.ahead += LEASE
    node.wait_for_beats()
    assert "loop_hangs" in caplog.text


def test_a_loop_that_hangs_lets_its_node_die(node: LiveNode, caplog) -> None:
    node.clock.ahead += LEASE + 1
    node.wait_for_beats()
    expires_at = node.row.expires_at
    node.wait_for_beats()
    assert node.row.expires_at == expires_at
    assert not node.heartbeat.may_claim
    assert "loop_hangs" in caplog.text


def test_without_acknowledged_heartbeats_nothing_is_claimed(
    node: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*args: Any) -> bool:
        raise OperationalError("connection refused")

    monkeypatch.setattr(nodes, "heartbeat", refuse)
    node.wait_for_beats()
    node.clock.ahead += 0.8 * LEASE
    assert not node.heartbeat.may_claim
    assert node.heartbeat.database_up_seconds == 0.0
    monkeypatch.undo()
    wait_for(
        node.with_live_loop(lambda: node.heartbeat.may_claim),
        what="the heartbeat to recover",
    )
    assert node.heartbeat.database_up_seconds < 0.8 * LEASE


def test_a_heartbeat_that_hangs_through_an_outage_counts_as_one(
    node: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the node would declare others dead before they have reconnected."""
    answer, asked = nodes.heartbeat, itertools.count()

    def fail_and_then_hang(*args: Any) -> bool:
        number = next(asked)
        if number == 0:
            raise OperationalError("server closed the connection unexpectedly")
        if number == 1:
            node.clock.ahead += 0.7 * LEASE
        return answer(*args)

    node.wait_for_beats()
    monkeypatch.setattr(nodes, "heartbeat", fail_and_then_hang)
    node.wait_for_beats(5)
    assert node.clock.ahead >= 0.7 * LEASE
    assert node.heartbeat.database_up_seconds < 0.7 * LEASE


def test_a_slow_database_is_not_an_outage(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    answer, asked = nodes.heartbeat, itertools.count()

    def answer_slowly(*args: Any) -> bool:
        if next(asked) < 4:
            node.clock.ahead += 0.6 * LEASE
            node.heartbeat.mark_loop_alive()
        return answer(*args)

    monkeypatch.setattr(nodes, "heartbeat", answer_slowly)
    node.wait_for_beats(8)
    assert node.heartbeat.database_up_seconds > 2 * LEASE


def test_a_connection_that_breaks_intermittently_is_not_an_outage(
    node: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise no node would ever declare another one dead."""
    answer, asked = nodes.heartbeat, itertools.count()

    def break_every_second(*args: Any) -> bool:
        if next(asked) % 2:
            raise OperationalError("server closed the connection unexpectedly")
        return answer(*args)

    monkeypatch.setattr(nodes, "heartbeat", break_every_second)
    for _ in range(11):
        node.clock.ahead += LEASE / 10
        node.heartbeat.mark_loop_alive()
        node.wait_for_beats(3)
    assert node.heartbeat.database_up_seconds > LEASE


def granted(node: LiveNode, lease: Lease) -> Grant:
    level = Level(name="standard", parts=("memory",), backend=node.backend)
    return Grant(level=level, name=lease.name, owner_token=lease.owner_token, lease=lease)


def test_leases_are_renewed_past_their_ttl(node: LiveNode) -> None:
    name, token = schedule_lock_name(1), new_owner_token()
    leases = node.backend.acquire({name: token}, LEASE * 1000)
    node.leases.hold([(7, 1, granted(node, leases[name]))], since=utc_now())
    for _ in range(4):
        node.clock.ahead += LEASE / 2
        wait_for(lambda: node.backend.inspect([name])[name].ttl_ms > LEASE * 500, what="a renewal")
    assert node.backend.inspect([name])[name].owner_token == token


def test_stolen_lease_is_reported_to_the_loop_once(node: LiveNode) -> None:
    name, token = schedule_lock_name(1), new_owner_token()
    leases = node.backend.acquire({name: token}, LEASE * 1000)
    node.leases.hold([(7, 1, granted(node, leases[name]))], since=utc_now())
    node.backend.force_release(name)
    node.backend.acquire({name: new_owner_token()}, 3_600_000)
    lost: dict[int, str] = {}

    def reported() -> bool:
        lost.update(node.heartbeat.take_lost())
        return bool(lost)

    wait_for(node.with_live_loop(reported), what="the loss to be reported")
    assert set(lost) == {7}
    assert name in lost[7]
    written = node.with_live_loop(lambda: node.row.leases_lost == 1)
    wait_for(written, what="the heartbeat to count the lost lease")


@pytest.mark.parametrize("minutes", [0, 5])
def test_a_skewed_host_clock_is_measured_and_corrected(frozen_clock: Any, minutes: int) -> None:
    class Skewed(Clock):
        def now(self) -> Any:
            return super().now() - timedelta(minutes=minutes)

    heartbeat = Heartbeat(
        config=CONFIG, clock=Skewed(), leases=LeaseRegistry(1000), on_change=lambda: None
    )
    heartbeat.start(nodes.register(CONFIG))
    try:
        assert heartbeat.clock_offset_ms == minutes * 60_000
        assert heartbeat.database_time() == database_now()
    finally:
        heartbeat.stop()
    assert Node.objects.filter(expires_at__gt=DatabaseNow()).exists()


@pytest.mark.databases("postgresql")
@pytest.mark.parametrize("options", [{}, {"server_side_binding": True, "prepare_threshold": 0}])
def test_the_sessions_of_a_node_wait_for_nothing_long_and_compile_no_statement(options) -> None:
    session = connection.copy()
    session.settings_dict["OPTIONS"] |= options
    try:
        limits.prepare_session(connection=session)
        with session.cursor() as cursor:
            for name, value in {
                "jit": "off",
                "statement_timeout": "10s",
                "lock_timeout": "1s",
            }.items():
                cursor.execute(f"SHOW {name}")
                assert cursor.fetchone() == (value,), name
    finally:
        session.close()


def test_a_lock_that_a_renewal_restores_after_its_run_has_ended_is_released():
    class EndingBackend(MemoryLockBackend):
        def renew(self, held, ttl_ms):
            leases.release_runs([1])
            return super().renew(held, ttl_ms)

    backend, leases, name = EndingBackend(), LeaseRegistry(60_000), schedule_lock_name(1)
    token = new_owner_token()
    lease = backend.acquire({name: token}, 60_000)[name]
    level = Level(name="standard", parts=("memory",), backend=backend)
    leases.hold([(1, 1, Grant(level, name, token, lease))], since=utc_now())

    assert leases.renew() == {}
    assert backend.acquire({name: new_owner_token()}, 60_000)
