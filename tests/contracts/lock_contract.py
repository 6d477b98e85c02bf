"""The contract of all lock backends. Subclasses provide the ``backend`` and ``other`` fixtures.

``other`` is a second node on the same store, or the same object for a single-process backend.
``node_settings`` are the Django settings for subprocesses, or None.
"""

import json
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from distcron_app.clock import Clock
from distcron_app.locks.base import LockBackend, new_owner_token
from tests.contracts.counting import count
from tests.services import wait_for
from tests.sizes import size

ROOT = Path(__file__).resolve().parents[2]
LONG = 60_000
HALF = LONG // 2
SHORT = 150


def take(backend: LockBackend, *names: str, ttl_ms: int = LONG) -> dict[str, Any]:
    return backend.acquire({name: new_owner_token() for name in names}, ttl_ms)


def short_ttls() -> list[int]:
    """Return ever longer TTLs, for a step that needs a short lease but must finish within it."""
    return [SHORT * 2**step for step in range(9)]


def take_briefly(backend: LockBackend, name: str = "schedule:1") -> Any:
    """Return a lease that soon expires. A quorum grants none that is shorter than its vote."""
    attempts = (take(backend, name, ttl_ms=ttl_ms) for ttl_ms in short_ttls())
    return next(filter(None, attempts))[name]


def elapsed_ms(started: float) -> float:
    """Return an upper bound that allows for the server's rounding."""
    return (Clock().monotonic() - started) * 1000 + 50


def spawn_node(**given: Any) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tests.contracts.counting", json.dumps(given)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


class LockContract:
    batch_size = 1201
    # Lock acquisitions by each of eight threads or three processes.
    rounds = int(os.environ.get("DISTCRON_LOCK_ROUNDS", size(5, full=30)))
    # The lock level in ``node_settings`` that subprocesses use.
    level = "standard"
    # The clock drift allowance that is subtracted from a 60 s lease.
    drift_seconds = 0.0

    @pytest.fixture
    def node_settings(self) -> dict[str, Any] | None:
        return None

    def seen_by(self, holder: LockBackend, observer: LockBackend) -> LockBackend:
        """Return a backend that sees all details of ``holder``'s locks. Some show others only a
        few.
        """
        return observer

    def seen(self, holder: LockBackend, observer: LockBackend) -> Any:
        return self.seen_by(holder, observer).inspect(["schedule:1"])["schedule:1"]

    def wait_until_end(self, lease: Any) -> None:
        clock = Clock()
        wait_for(lambda: clock.monotonic() > lease.expires_at, what="the lease's end")

    def wait_until_expired(self, lease: Any, holder: LockBackend) -> None:
        """Also wait for the store, which counts the TTL from the request's arrival."""
        self.wait_until_end(lease)
        wait_for(lambda: holder.inspect([lease.name]) == {}, what="the lock's end")

    def test_free_lock_is_won(self, backend):
        assert set(take(backend, "schedule:1")) == {"schedule:1"}

    def test_held_lock_is_not_won_by_another(self, backend, other):
        take(backend, "schedule:1")
        assert take(other, "schedule:1") == {}

    def test_only_the_free_names_of_a_batch_are_won(self, backend, other):
        take(backend, "schedule:2")
        won = take(other, "schedule:1", "schedule:2", "schedule:3")
        assert set(won) == {"schedule:1", "schedule:3"}

    def test_same_token_wins_again(self, backend):
        wanted = {"schedule:1": new_owner_token()}
        backend.acquire(wanted, LONG)
        assert set(backend.acquire(wanted, LONG)) == {"schedule:1"}

    def test_lease_carries_name_and_token(self, backend):
        lease = backend.acquire({"schedule:1": "5eed"}, LONG)["schedule:1"]
        assert (lease.name, lease.owner_token) == ("schedule:1", "5eed")

    def test_lease_is_counted_from_before_the_request(self, backend):
        before = Clock().monotonic()
        lease = take(backend, "schedule:1")["schedule:1"]
        end = lease.expires_at + self.drift_seconds
        assert before + 60 <= end <= Clock().monotonic() + 60
        assert backend.inspect(["schedule:1"])["schedule:1"].ttl_ms <= LONG

    def test_empty_batch_wins_nothing(self, backend):
        assert backend.acquire({}, LONG) == {}
        assert backend.renew([], LONG) == {}
        assert backend.release([]) == set()
        assert backend.inspect([]) == {}

    @pytest.mark.parametrize("ttl_ms", [0, -1])
    def test_ttl_below_one_is_refused(self, backend, ttl_ms):
        with pytest.raises(ValueError, match=f"Lock TTL: got {ttl_ms} ms"):
            take(backend, "schedule:1", ttl_ms=ttl_ms)

    def test_large_batch_is_won_renewed_and_released(self, backend, other):
        names = [f"schedule:{number}" for number in range(self.batch_size)]
        won = take(backend, *names)
        assert list(won) == names
        assert take(other, *names) == {}
        assert list(backend.renew(won.values(), LONG)) == names
        assert backend.release(won.values()) == set(names)
        assert backend.held() == []

    @pytest.mark.parametrize("name", ["🦜 nightly/../etc", "a b|c", "%2F", "{x}", "ключ"])
    def test_any_name_is_one_lock(self, backend, other, name):
        take(backend, name)
        assert take(other, name) == {}
        assert [info.name for info in other.held()] == [name]

    @pytest.mark.parametrize("name", ["n" * 205, "ключ" * 51, "🦜" * 205])
    def test_long_name_is_one_lock(self, backend, other, name):
        won = take(backend, name, name[:-1])
        assert set(won) == {name, name[:-1]}
        assert take(other, name) == {}
        seen = self.seen_by(backend, other).held()
        assert {info.name for info in seen} == {name, name[:-1]}
        assert backend.release(won.values()) == {name, name[:-1]}

    def test_release_frees_the_lock(self, backend, other):
        won = take(backend, "schedule:1")
        assert backend.release(won.values()) == {"schedule:1"}
        assert set(take(other, "schedule:1")) == {"schedule:1"}

    def test_second_release_is_harmless(self, backend):
        won = take(backend, "schedule:1")
        backend.release(won.values())
        assert backend.release(won.values()) == set()

    def test_release_with_a_foreign_token_is_refused(self, backend, other):
        take(backend, "schedule:1")
        foreign = take(other, "schedule:2")["schedule:2"]
        forged = type(foreign)(
            name="schedule:1", owner_token=foreign.owner_token, expires_at=foreign.expires_at
        )
        assert other.release([forged]) == set()
        assert take(other, "schedule:1") == {}

    def test_late_release_leaves_the_next_holder_alone(self, backend, other):
        late = take_briefly(backend)
        self.wait_until_expired(late, backend)
        take(other, "schedule:1")
        assert backend.release([late]) == set()
        assert take(backend, "schedule:1") == {}

    def test_renew_extends_the_expiry(self, backend):
        lease = take(backend, "schedule:1", ttl_ms=HALF)["schedule:1"]
        started = Clock().monotonic()
        renewed = backend.renew([lease], LONG)["schedule:1"]
        assert renewed.owner_token == lease.owner_token
        assert renewed.expires_at > lease.expires_at + 29
        assert backend.inspect(["schedule:1"])["schedule:1"].ttl_ms >= LONG - elapsed_ms(started)

    def test_renewed_lock_outlives_its_first_ttl(self, backend, other):
        for ttl_ms in short_ttls():
            won = take(backend, "schedule:1", ttl_ms=ttl_ms)
            if backend.renew(won.values(), LONG):
                break
        self.wait_until_end(won["schedule:1"])
        assert take(other, "schedule:1") == {}

    def test_renew_with_a_foreign_token_is_lost(self, backend, other):
        lease = take(backend, "schedule:1")["schedule:1"]
        forged = type(lease)(name="schedule:1", owner_token="f00d", expires_at=lease.expires_at)
        assert other.renew([forged], LONG) == {}
        assert set(backend.renew([lease], LONG)) == {"schedule:1"}

    def test_renew_of_a_released_lease_is_lost(self, backend):
        won = take(backend, "schedule:1")
        backend.release(won.values())
        assert backend.renew(won.values(), LONG) == {}

    def test_renew_after_expiry_is_lost(self, backend):
        lease = take_briefly(backend)
        self.wait_until_expired(lease, backend)
        assert backend.renew([lease], LONG) == {}

    def test_renew_returns_only_leases_still_owned(self, backend):
        won = take(backend, "schedule:1", "schedule:2")
        backend.force_release("schedule:1")
        assert set(backend.renew(won.values(), LONG)) == {"schedule:2"}

    def test_expired_lock_can_be_won(self, backend, other):
        lease = take_briefly(backend)
        self.wait_until_expired(lease, backend)
        assert set(take(other, "schedule:1")) == {"schedule:1"}

    def test_inspect_shows_holder_note_and_ttl(self, backend, other):
        started = Clock().monotonic()
        lease = take(backend, "schedule:1")["schedule:1"]
        info = other.inspect(["schedule:1", "schedule:2"])["schedule:1"]
        assert (info.name, info.owner_token) == ("schedule:1", lease.owner_token)
        assert info.note == "node-a"
        assert LONG - elapsed_ms(started) <= info.ttl_ms <= LONG

    def test_inspect_omits_free_names(self, backend):
        take(backend, "schedule:1")
        assert set(backend.inspect(["schedule:1", "schedule:2"])) == {"schedule:1"}

    def test_age_counts_from_the_first_grant(self, backend, other):
        started = Clock().monotonic()
        lease = take(backend, "schedule:1")["schedule:1"]
        first = self.seen(backend, other).age_ms
        assert 0 <= first <= elapsed_ms(started)
        backend.renew([lease], LONG)
        wait_for(
            lambda: self.seen(backend, other).age_ms >= first + 50,
            what="the lock to get older",
        )

    def test_renewals_are_counted(self, backend, other):
        lease = take(backend, "schedule:1")["schedule:1"]
        assert self.seen(backend, other).renewals == 0
        backend.renew([lease], LONG)
        backend.renew([lease], LONG)
        assert self.seen(backend, other).renewals == 2

    def test_granted_ttl_is_that_of_the_last_grant(self, backend, other):
        lease = take(backend, "schedule:1", ttl_ms=HALF)["schedule:1"]
        assert self.seen(backend, other).granted_ms == HALF
        backend.renew([lease], LONG)
        assert self.seen(backend, other).granted_ms == 60_000

    def test_next_holder_restarts_the_count(self, backend, other):
        first = take(backend, "schedule:1", ttl_ms=HALF)
        backend.renew(first.values(), LONG)
        wait_for(lambda: backend.held()[0].age_ms >= 100, what="the lock to get older")
        backend.release(first.values())
        before = Clock().monotonic()
        take(other, "schedule:1", ttl_ms=45_000)
        (info,) = self.seen_by(other, backend).held()
        assert (info.granted_ms, info.renewals) == (45_000, 0)
        assert info.age_ms < elapsed_ms(before)

    def test_held_lists_the_locks_of_all_nodes_by_name(self, backend, other):
        take(other, "schedule:2")
        take(backend, "schedule:1")
        assert [info.name for info in other.held()] == ["schedule:1", "schedule:2"]

    def test_held_omits_released_and_expired_locks(self, backend, other):
        short = take_briefly(backend)
        backend.release(take(backend, "schedule:2").values())
        self.wait_until_expired(short, backend)
        assert other.held() == []

    def test_force_release_frees_another_holders_lock(self, backend, other):
        take(backend, "schedule:1")
        assert other.force_release("schedule:1") is True
        assert set(take(other, "schedule:1")) == {"schedule:1"}

    def test_force_release_of_a_free_lock_is_false(self, backend):
        assert backend.force_release("schedule:1") is False

    def test_holder_loses_a_force_released_lease(self, backend, other):
        won = take(backend, "schedule:1")
        other.force_release("schedule:1")
        taken = take(other, "schedule:1")
        assert backend.renew(won.values(), LONG) == {}
        assert backend.release(won.values()) == set()
        assert set(other.renew(taken.values(), LONG)) == {"schedule:1"}

    def test_ping_returns_the_round_trip_time(self, backend):
        assert backend.ping() >= 0

    def test_close_twice_is_harmless(self, backend):
        backend.close()
        backend.close()

    @pytest.mark.tier("ci")
    def test_eight_threads_lose_no_increment(self, backend, other, tmp_path):
        counter = tmp_path / "counter"
        counter.write_text("0")
        threads = [
            threading.Thread(
                target=count, args=((backend, other)[number % 2], counter, self.rounds)
            )
            for number in range(8)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert int(counter.read_text()) == 8 * self.rounds

    @pytest.mark.tier("ci")
    def test_three_processes_lose_no_increment(self, backend, node_settings, tmp_path):
        if node_settings is None:
            # This backend serves a single process. Its threads are tested above.
            return
        counter = tmp_path / "counter"
        counter.write_text("0")
        nodes = [
            spawn_node(
                settings=node_settings, level=self.level, counter=str(counter), times=self.rounds
            )
            for _ in range(3)
        ]
        for node in nodes:
            node.communicate(timeout=60)
        assert [node.returncode for node in nodes] == [0, 0, 0]
        assert int(counter.read_text()) == 3 * self.rounds
