"""Redlock with instances that crash, hang, lag, lose data, reject writes or have clock jumps."""

import contextlib
import os
import re
import signal
import threading

import pytest
import redis

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.levels import get_level
from distcron_app.locks.redis_clients import get_client
from distcron_app.locks.redlock.voters import InstanceStatus
from distcron_app.locks.scripts import RELEASE
from tests.clock import OffsetClock
from tests.contracts.lock_contract import LONG, spawn_node, take
from tests.cost import hang_guard
from tests.quorum import (
    LOCK_DATABASE,
    LONG_TIMEOUT_SECONDS,
    MARKER,
    quorum_caches,
    with_long_timeouts,
)
from tests.quorum_fuzz import Fuzz
from tests.services import wait_for
from tests.services.redis import ClockedValkey

pytestmark = pytest.mark.tier("ci")

KEY = "{test:lock}:schedule:1"


@pytest.fixture
def no_waiting():
    """Fail a test that waits for a silent instance, whose timeout is ten minutes."""
    with hang_guard():
        yield


@pytest.fixture
def backend(farm):
    backend = farm.backend()
    backend.members()
    return backend


@pytest.fixture
def rival(farm):
    rival = farm.backend(retries=0)
    rival.members()
    return rival


@pytest.fixture
def proxies(farm):
    """Put proxies in front of the instances for backends created afterwards."""
    return farm.use_proxies()


def set_lock_key(server, value, name="schedule:1"):
    with server.client(LOCK_DATABASE) as client:
        client.set(f"{{test:lock}}:{name}", value)


def take_everywhere(farm, backend, name="schedule:1", **options):
    """Take a lock and wait for the votes that the winner did not wait for."""
    backend.members()
    won = take(backend, name, **options)
    wait_for(lambda: None not in farm.values(name), what="the last votes")
    return won


def wait_until_up(backend):
    wait_for(
        lambda: all(each.state == "up" for each in backend.members()), what="all instances to be up"
    )


def script_count(server) -> int:
    with server.client() as client:
        return client.info("commandstats").get("cmdstat_eval", {"calls": 0})["calls"]


class TestMinority:
    @pytest.mark.parametrize("count", [3, 5])
    def test_killed_minority_changes_nothing(self, make_farm, count):
        farm = make_farm(count)
        backend = farm.backend()
        early = take_everywhere(farm, backend)
        for server in farm.servers[: count // 2]:
            server.kill9()
        late = take(backend, "schedule:2")
        assert set(backend.renew([*early.values(), *late.values()], LONG)) == {
            "schedule:1",
            "schedule:2",
        }
        assert take(backend, "schedule:1") == {}
        assert [info.name for info in backend.held()] == ["schedule:1", "schedule:2"]
        assert backend.release([*early.values(), *late.values()]) == {"schedule:1", "schedule:2"}

    @pytest.mark.usefixtures("no_waiting")
    def test_stopped_instance_is_not_waited_for(self, farm):
        backend, rival = farm.backend(), farm.backend(retries=0)
        backend.ping()
        rival.ping()
        farm.servers[0].pause()
        for _ in range(10):
            won = take(backend, "schedule:1")
            assert take(rival, "schedule:1") == {}
            assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
            assert backend.release(won.values()) == {"schedule:1"}

    @pytest.mark.usefixtures("no_waiting")
    def test_instance_stopped_before_the_first_call_is_not_waited_for(self, farm):
        farm.servers[0].pause()
        backend = farm.backend()
        assert set(take(backend, "schedule:1")) == {"schedule:1"}

    @pytest.mark.usefixtures("no_waiting")
    def test_stopped_instance_keeps_nothing_of_a_lost_vote(self, farm):
        backend = farm.backend()
        backend.members()
        set_lock_key(farm.servers[1], "a")
        set_lock_key(farm.servers[2], "a")
        with farm.servers[0].client() as client:
            client.config_resetstat()
        farm.servers[0].pause()
        assert take(backend, "schedule:1") == {}
        farm.servers[0].resume()
        wait_for(lambda: script_count(farm.servers[0]) == 2, what="the late vote and its release")
        assert farm.values("schedule:1") == [None, "a", "a"]

    @pytest.mark.usefixtures("no_waiting")
    def test_partition_of_a_minority_heals(self, farm, proxies):
        backend = farm.backend()
        backend.ping()
        proxies[0].partition()
        won = take(backend, "schedule:1")
        assert backend.release(take(backend, "schedule:2").values()) == {"schedule:2"}
        proxies[0].heal()
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
        backend.release(won.values())
        wait_for(lambda: self._settles(farm, backend), what="the keys on r1 to be deleted")

    def _settles(self, farm, backend) -> bool:
        backend.ping()
        return farm.values("schedule:1") == farm.values("schedule:2") == [None, None, None]

    def test_instance_that_missed_a_renewal_does_not_hide_it(self, farm, rival, proxies):
        backend = farm.backend()
        won = take_everywhere(farm, backend, ttl_ms=30_000)
        farm.servers[0].set_clock(5)  # its lock is now the oldest
        proxies[0].refuse()
        backend.renew(won.values(), LONG)
        info = rival.inspect(["schedule:1"])["schedule:1"]
        assert (info.renewals, info.granted_ms) == (1, LONG)
        assert info.age_ms >= 5000

    def test_refusing_minority_changes_nothing(self, farm, backend):
        farm.servers[0].refuse_writes()
        won = take(backend, "schedule:1")
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
        assert backend.release(won.values()) == {"schedule:1"}

    def test_evicted_key_of_one_instance_frees_nothing(self, farm, backend, rival):
        won = take_everywhere(farm, backend)
        farm.servers[0].configure(maxmemory_policy="allkeys-lru", maxmemory=1)
        with farm.servers[0].client(LOCK_DATABASE) as client:
            wait_for(lambda: client.dbsize() == 0, what="the eviction")
        farm.servers[0].configure(maxmemory=0)
        assert take(rival, "schedule:1") == {}
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}

    def test_closed_connections_are_replaced_within_the_call(self, farm, proxies):
        backend = farm.backend()
        won = take(backend, "schedule:1")
        for proxy in proxies:
            proxy.cut()
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}

    def test_disconnected_pools_do_not_affect_the_locks(self, farm, backend):
        won = take(backend, "schedule:1")
        for alias in farm.aliases:
            get_client(alias).connection_pool.disconnect()
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}

    def test_request_with_a_lost_reply_is_retried_once(self, farm, proxies):
        backend = farm.backend()
        backend.ping()
        for proxy in proxies:
            proxy.drop_next_reply(b"EVAL")
        assert set(take(backend, "schedule:1")) == {"schedule:1"}
        # The call returns once a quorum has voted, possibly before the third instance is called.
        assert sum(proxy.dropped for proxy in proxies) >= backend.quorum

    def test_script_flush_changes_nothing(self, farm, backend):
        won = take(backend, *(f"schedule:{number}" for number in range(1001)))
        for server in farm.servers:
            with server.client() as client:
                client.script_flush()
        assert len(backend.renew(won.values(), LONG)) == 1001


class TestChannels:
    @pytest.mark.usefixtures("no_waiting")
    def test_instance_that_hangs_on_connect_is_not_waited_for(self, farm):
        unblock, connected = threading.Event(), threading.Event()

        class HangingConnection(redis.Connection):
            def connect(self):
                unblock.wait(LONG_TIMEOUT_SECONDS)
                connected.set()
                super().connect()

        get_client("r1").connection_pool.connection_class = HangingConnection
        backend = farm.backend()
        won = take(backend, "schedule:1")
        assert take(backend, "schedule:1") == {}
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
        assert backend.release(won.values()) == {"schedule:1"}
        assert not connected.is_set()
        unblock.set()
        assert {member.state for member in backend.members()} == {"up"}

    def test_queued_release_is_written_before_a_hung_connection_is_closed(self, farm):
        is_reading, times_out = threading.Event(), threading.Event()
        scripts_by_connection = {}

        class HungConnection(redis.Connection):
            def send_command(self, *args, **kwargs):
                if args[0] == "EVAL":
                    scripts_by_connection.setdefault(self, []).append(args[1])
                else:
                    super().send_command(*args, **kwargs)

            def read_response(self, *args, **kwargs):
                if self not in scripts_by_connection:
                    return super().read_response(*args, **kwargs)
                is_reading.set()
                times_out.wait(LONG_TIMEOUT_SECONDS)
                raise redis.TimeoutError

        get_client("r1").connection_pool.connection_class = HungConnection
        backend = farm.backend()
        won = take(backend, "schedule:1")
        wait_for(is_reading.is_set, what="the acquire")
        (sent,) = scripts_by_connection.values()
        backend.release(won.values())
        times_out.set()
        wait_for(lambda: sent[1:] == [RELEASE.text], what="the release")

    @pytest.mark.usefixtures("no_waiting")
    def test_hung_instance_applies_its_backlog_in_order(self, farm, backend):
        with farm.servers[0].client() as client:
            client.script_flush()
        farm.servers[0].pause()
        for _ in range(20):
            backend.release(take(backend, "schedule:1").values())
        token = take(backend, "schedule:1")["schedule:1"].owner_token
        farm.servers[0].resume()
        # The last acquire only succeeds there if every release ran after its own acquire.
        wait_for(lambda: farm.values("schedule:1") == [token] * 3, what="the backlog")

    @pytest.mark.usefixtures("no_waiting")
    def test_batch_larger_than_the_socket_buffers_does_not_wait_for_a_hung_instance(
        self, farm, backend
    ):
        farm.servers[0].pause()
        assert len(take(backend, *(f"{number}:{'x' * 100_000}" for number in range(80)))) == 80
        farm.servers[0].resume()
        backend.members()

    @pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
    def test_forked_child_opens_its_own_connections(self, backend):
        won = take(backend, "schedule:1")
        backend.members()
        if (pid := os.fork()) == 0:
            try:
                acquired = set(take(backend, "schedule:1", "schedule:2"))
                backend.close()
                os._exit(0 if acquired == {"schedule:2"} else 1)
            finally:
                os._exit(2)
        assert os.waitpid(pid, 0)[1] == 0
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}

    def test_close_stops_the_threads(self, farm):
        before = set(threading.enumerate())
        backend = farm.backend()
        backend.members()
        threads = set(threading.enumerate()) - before
        assert threads
        backend.close()
        wait_for(lambda: not any(thread.is_alive() for thread in threads), what="the threads")
        assert take(backend, "schedule:1")


class TestMajority:
    def test_killed_majority_is_unavailable_and_keeps_nothing(self, farm, backend):
        for server in farm.servers[1:]:
            server.kill9()
        with pytest.raises(LockUnavailable) as caught:
            take(backend, "schedule:1")
        assert "1 of 3" in caught.value.cause
        assert "2 required" in caught.value.cause
        assert "r2: Connection" in caught.value.cause
        assert "; r3: Connection" in caught.value.cause
        with farm.servers[0].client(LOCK_DATABASE) as client:
            wait_for(lambda: client.keys("*schedule*") == [], what="the release")

    @pytest.mark.parametrize(
        "call",
        [
            lambda backend, leases: backend.renew(leases, LONG),
            lambda backend, leases: backend.release(leases),
            lambda backend, leases: backend.inspect(["schedule:1"]),
            lambda backend, leases: backend.held(),
            lambda backend, leases: backend.force_release("schedule:1"),
            lambda backend, leases: backend.ping(),
        ],
    )
    def test_every_call_reports_a_killed_majority(self, farm, backend, call):
        won = take(backend, "schedule:1")
        for server in farm.servers[1:]:
            server.kill9()
        with pytest.raises(LockUnavailable, match="1 of 3 instances"):
            call(backend, won.values())

    def test_partition_of_the_majority_heals(self, farm, proxies):
        farm.use_default_timeouts()
        backend = farm.backend()
        wait_until_up(backend)
        for proxy in proxies[1:]:
            proxy.partition()
        with pytest.raises(LockUnavailable, match="r2: TimeoutError"):
            take(backend, "schedule:1")
        wait_for(lambda: not any(farm.values("schedule:1")), what="the release")
        for proxy in proxies[1:]:
            proxy.heal()
        # The proxies first deliver the failed acquire and then its release.
        wait_for(lambda: _wins(backend, LONG), what="the lock")

    def test_acquire_can_be_retried_with_the_same_token(self, farm, proxies):
        farm.use_default_timeouts()
        backend = farm.backend()
        wait_until_up(backend)
        for proxy in proxies:
            proxy.partition()
        wanted = {"schedule:1": new_owner_token()}
        with pytest.raises(LockUnavailable):
            backend.acquire(wanted, LONG)
        for proxy in proxies:
            proxy.heal()

        def acquire():
            with contextlib.suppress(LockUnavailable):
                return backend.acquire(wanted, LONG)

        # Sooner than the keys of the failed attempt expire.
        assert set(wait_for(acquire, what="the lock")) == {"schedule:1"}

    def test_vote_that_does_not_count_does_not_end_the_wait(self, farm, proxies):
        backend = farm.backend(retries=0)
        wanted = {"schedule:1": new_owner_token()}
        leases = backend.acquire(wanted, LONG)
        backend.members()
        proxies[2].partition()
        backend.release(leases.values())  # unconfirmed on r3, whose next vote is not counted
        proxies[2].heal()
        proxies[1].delay_seconds = 0.2
        assert set(backend.acquire(wanted, LONG)) == {"schedule:1"}

    def test_refusal_is_not_a_loss(self, farm, backend, rival):
        take(rival, "schedule:1")
        assert take(backend, "schedule:1") == {}
        for server in farm.servers[1:]:
            server.refuse_writes()
        with pytest.raises(LockUnavailable, match="r2: ResponseError: MISCONF"):
            take(backend, "schedule:2")
        wait_for(lambda: not any(farm.values("schedule:2")), what="the release")

    def test_refusing_majority_still_releases(self, farm, backend):
        won = take(backend, "schedule:1")
        for server in farm.servers[1:]:
            server.configure(maxmemory=1)
        assert backend.release(won.values()) == {"schedule:1"}
        wait_for(lambda: not any(farm.values("schedule:1")), what="the release")


class TestVotes:
    def test_lost_vote_leaves_no_key_and_the_next_try_wins(self, farm, backend):
        for server in farm.servers[1:]:
            set_lock_key(server, "a")
        assert take(backend, "schedule:1") == {}
        wait_for(lambda: farm.values("schedule:1") == [None, "a", "a"], what="the release")
        for server in farm.servers[1:]:
            with server.client(LOCK_DATABASE) as client:
                client.delete(KEY)
        assert set(take(backend, "schedule:1")) == {"schedule:1"}

    def test_undecided_renewal_keeps_rivals_out_until_the_holder_releases(
        self, farm, backend, rival
    ):
        won = take_everywhere(farm, backend)
        farm.servers[0].refuse_writes()
        with farm.servers[1].client(LOCK_DATABASE) as client:
            client.delete(KEY)
        assert backend.renew(won.values(), LONG) == {}
        assert take(rival, "schedule:1") == {}
        backend.release(won.values())
        wait_for(lambda: take(rival, "schedule:1"), what="the rival's lock")

    def test_vote_lost_to_a_quorum_is_not_retried(self, farm, rival):
        clock = RecordingClock()
        take_everywhere(farm, rival)
        assert take(farm.backend(clock=clock), "schedule:1") == {}
        assert clock.waits == []

    def test_split_vote_is_retried_after_a_delay(self, farm):
        clock = RecordingClock()
        for server, token in zip(farm.servers, "ab", strict=False):
            set_lock_key(server, token)
        backend = farm.backend(clock=clock, retries=3, retry_delay_ms=200)
        assert take(backend, "schedule:1") == {}
        assert len(clock.waits) == 3
        assert all(0.1 <= seconds <= 0.3 for seconds in clock.waits)
        wait_for(lambda: farm.values("schedule:1") == ["a", "b", None], what="the release")

    def test_split_vote_that_ends_is_won(self, farm):
        class FreeingClock(RecordingClock):
            def wait(self, event, seconds):
                with farm.servers[0].client(LOCK_DATABASE) as client:
                    client.delete(KEY)
                return super().wait(event, seconds)

        clock = FreeingClock()
        for server, token in zip(farm.servers, "ab", strict=False):
            set_lock_key(server, token)
        backend = farm.backend(clock=clock)
        assert list(take(backend, "schedule:1", "schedule:2")) == ["schedule:1", "schedule:2"]
        assert len(clock.waits) == 1

    def test_votes_that_come_after_the_ttl_win_nothing(self, farm, proxies):
        backend = farm.backend(retries=0)
        backend.ping()
        for proxy in proxies:
            proxy.delay_seconds = 0.3
        assert take(backend, "schedule:1", ttl_ms=250) == {}
        wait_for(lambda: not any(farm.values("schedule:1")), what="the release")

    @pytest.mark.parametrize(("ttl_ms", "won"), [(204, set()), (205, {"schedule:1"})])
    def test_validity_is_the_ttl_less_200_ms_and_the_drift(self, farm, ttl_ms, won):
        class LateClock(Clock):
            """A clock that stops 200 ms after the first reading."""

            seconds = 0.0

            def monotonic(self):
                self.seconds, before = 1000.2, self.seconds
                return before or 1000.0

        # The drift is 4.04 and 4.05 ms.
        backend = farm.backend(clock=LateClock())
        assert set(take(backend, "schedule:1", ttl_ms=ttl_ms)) == won

    def test_voting_time_is_subtracted_from_the_lease(self, farm, proxies):
        backend = farm.backend()
        backend.ping()
        for proxy in proxies:
            proxy.delay_seconds = 0.3
        lease = take(backend, "schedule:1")["schedule:1"]
        # The drift is 602 ms. A slower vote only makes the lease shorter.
        assert Clock().monotonic() >= lease.expires_at - 59.398 + 0.3

    def test_jitter_of_50_ms_only_adds_latency(self, farm, proxies):
        backend, rival = farm.backend(), farm.backend(retries=0)
        for proxy in proxies:
            proxy.jitter_seconds = 0.05
        for number in range(10):
            name = f"schedule:{number}"
            won = take(backend, name)
            assert set(won) == {name}
            assert take(rival, name) == {}
            assert set(backend.renew(won.values(), LONG)) == {name}
            assert backend.release(won.values()) == {name}

    def test_stopped_holder_loses_its_lock(self, farm, rival):
        settings = {
            "CACHES": with_long_timeouts(quorum_caches(farm.ports)),
            "DISTCRON": {
                "NAMESPACE": "test",
                "QUORUM_ALIASES": farm.aliases,
                "LOCK_TTL_SECONDS": 60,
            },
        }
        node = spawn_node(settings=settings, level="quorum", hold="schedule:1", ttl_ms=LONG)
        assert node.stdout.readline() == "held\n"
        node.send_signal(signal.SIGSTOP)
        for server in farm.servers:
            server.set_clock(61)
        won = wait_for(lambda: take(rival, "schedule:1"), what="the lock of the stopped holder")
        node.send_signal(signal.SIGCONT)
        output, _ = node.communicate("renew\n")
        assert output == "lost\n"
        token = won["schedule:1"].owner_token
        assert rival.inspect(["schedule:1"])["schedule:1"].owner_token == token


class RecordingClock(Clock):
    """Real time, but waits are recorded and skipped."""

    def __init__(self):
        self.waits = []

    def wait(self, event, seconds):
        self.waits.append(seconds)
        return False


class TestMemory:
    """One instance loses a held lock, and a contender tries to win it with that vote."""

    @pytest.fixture
    def held_by_two(self, farm):
        """A lock on r1 and r2; r3 was unreachable for its holder."""
        direct = farm.ports
        proxies = farm.use_proxies()
        holder = farm.backend()
        proxies[2].refuse()
        won = take(holder, "schedule:1")
        assert farm.values("schedule:1")[2] is None
        farm.use(direct)
        return holder, won

    def test_flushed_instance_gives_no_second_holder(self, farm, held_by_two, rival):
        _holder, won = held_by_two
        with farm.servers[1].client() as client:
            client.flushall()
        assert take(rival, "schedule:1") == {}
        token = won["schedule:1"].owner_token
        wait_for(lambda: farm.values("schedule:1") == [token, None, None], what="the release")
        flushed = rival.members()[1]
        assert (flushed.alias, flushed.state) == ("r2", "kept out")
        assert re.search(r"flushed \d+ s", flushed.cause) and "60 s" in flushed.cause

    def test_instance_restarted_empty_gives_no_second_holder(self, farm, held_by_two, rival):
        farm.servers[1].kill9()
        farm.servers[1].start()
        assert take(rival, "schedule:1") == {}
        assert rival.members()[1].state == "kept out"
        assert rival.members()[1].cause.startswith("restarted ")

    def test_instance_restarted_with_all_but_its_last_second_gives_no_second_holder(
        self, make_farm, settings
    ):
        farm = make_farm(3)
        with ClockedValkey(appendonly=True) as forgetful:
            farm.servers = [farm.servers[0], forgetful, farm.servers[2]]
            with forgetful.client(LOCK_DATABASE) as client:
                client.set(MARKER, 1)
            farm.use(farm.ports)
            rival = farm.backend(retries=0)
            rival.ping()
            log = max((forgetful.folder / "appendonlydir").glob("*.incr.aof"))
            size = log.stat().st_size
            farm.use_proxies()[2].refuse()
            won = take(farm.backend(), "schedule:1")
            assert farm.values("schedule:1")[2] is None
            farm.use(farm.ports)
            forgetful.kill9()
            with open(log, "r+b") as file:
                file.truncate(size)
            forgetful.start()
            with forgetful.client(LOCK_DATABASE) as client:
                assert client.keys("*schedule*") == []
                assert client.exists(MARKER)
            assert take(rival, "schedule:1") == {}
            expected = [won["schedule:1"].owner_token, None, None]
            wait_for(lambda: farm.values("schedule:1") == expected, what="the release")

    def test_quarantined_instance_votes_again_after_a_ttl(self, farm):
        with farm.servers[0].client() as client:
            client.flushall()
        farm.servers[1].kill9()
        clock = OffsetClock()
        backend = farm.backend(retries=0, clock=clock)
        with pytest.raises(LockUnavailable, match="r1: new or flushed"):
            take(backend, "schedule:1")
        clock.ahead = 62
        farm.servers[0].set_clock(62)
        wait_for(lambda: _wins(backend, LONG), what="r1 to vote again")

    def test_restarted_instance_gets_the_lock_again(self, farm):
        clock = OffsetClock()
        backend = farm.backend(clock=clock)
        won = take_everywhere(farm, backend)
        farm.servers[0].kill9()
        farm.servers[0].start()
        assert backend.members()[0].state == "kept out"
        won = backend.renew(won.values(), LONG)
        assert farm.values("schedule:1")[0] is None
        clock.ahead = 62
        farm.servers[0].set_clock(62)

        def is_whole() -> bool:
            nonlocal won
            won = backend.renew(won.values(), LONG)
            assert set(won) == {"schedule:1"}
            return None not in farm.values("schedule:1")

        wait_for(is_whole, what="the lock to be on r1 again")
        token = won["schedule:1"].owner_token
        assert farm.values("schedule:1") == [token, token, token]

    def test_flush_of_the_majority_loses_the_lease(self, farm, backend):
        won = take_everywhere(farm, backend)
        for server in farm.servers[1:]:
            with server.client() as client:
                client.flushall()
        assert backend.renew(won.values(), LONG) == {}
        wait_for(lambda: not any(farm.values("schedule:1")), what="the release")


def _wins(backend, ttl_ms) -> bool:
    try:
        return bool(take(backend, "schedule:1", ttl_ms=ttl_ms))
    except LockUnavailable:
        return False


class TestClocks:
    @pytest.mark.parametrize("seconds", [600, -600])
    def test_one_stepped_clock_gives_no_second_holder(self, farm, backend, rival, seconds):
        won = take_everywhere(farm, backend)
        farm.servers[0].set_clock(seconds)
        assert take(rival, "schedule:1") == {}
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
        assert take(rival, "schedule:1") == {}
        backend.release(won.values())
        assert set(take(rival, "schedule:1")) == {"schedule:1"}

    def test_clock_set_forward_does_not_count_as_uptime(self, farm, backend, rival):
        """A restart is detected even if the instance's clock is then minutes ahead."""
        with farm.servers[0].client() as client:
            client.flushall()
        farm.servers[0].set_clock(-30)
        assert rival.members()[0].state == "kept out"

    def test_clock_jump_on_a_majority_is_not_covered(self, farm, backend, rival):
        """A documented limit of Redlock; the database is the fallback."""
        won = take_everywhere(farm, backend)
        for server in farm.servers[1:]:
            server.set_clock(600)
        assert set(take(rival, "schedule:1")) == {"schedule:1"}
        assert won["schedule:1"].expires_at > Clock().monotonic()
        assert backend.renew(won.values(), LONG) == {}


class TestMembers:
    def test_state_of_each_instance(self, farm):
        farm.servers[1].kill9()
        with farm.servers[2].client() as client:
            client.flushall()
        first, second, third = get_level("quorum").backend.guarded.members()
        assert first == InstanceStatus(alias="r1", state="up")
        assert (second.alias, second.state) == ("r2", "down")
        assert second.cause.startswith("ConnectionError: Error 111")
        assert (third.alias, third.state) == ("r3", "kept out")

    def test_level_is_built_from_the_settings(self, farm):
        level = get_level("quorum")
        won = take(level.backend, "schedule:1")
        assert level.backend.name == "redlock"
        assert level.is_strict
        assert farm.values("schedule:1").count(won["schedule:1"].owner_token) >= 2
        level.backend.close()


class TestFuzz:
    def test_random_faults_give_no_second_holder(self, farm):
        fuzz = Fuzz(farm, jitter_seconds=0.005)
        fuzz.run(600, until=lambda: fuzz.faults >= 20 and len(fuzz.spans) > 30)
        assert fuzz.overlaps == []
        assert len(fuzz.spans) > 30

    def test_fuzzer_detects_a_quorum_of_one(self, farm):
        fuzz = Fuzz(farm, jitter_seconds=0.005, quorum=1)
        fuzz.run(600, until=lambda: fuzz.overlaps)
        assert fuzz.overlaps != []
