"""Combined backends, as in the "critical" level: a fast lock followed by a database lock."""

import itertools

import pytest

from distcron_app.errors import LockUnavailable
from distcron_app.locks.combined import CombinedLockBackend
from distcron_app.locks.levels import get_level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.locks.redis import RedisLockBackend
from project.service_urls import cache_settings, database_settings
from tests.contracts.conftest import LOCK_DATABASE
from tests.contracts.lock_contract import LONG, LockContract, spawn_node, take
from tests.quorum import with_long_timeouts
from tests.services import wait_for

pytestmark = pytest.mark.tier("ci")

_namespaces = (f"combined{number}" for number in itertools.count())


class TestRedisAndDatabase(LockContract):
    @pytest.fixture
    def make(self, shared_redis, shared_postgres, use_caches, use_database, start, namespace):
        use_caches(with_long_timeouts(cache_settings(shared_redis.url_of(LOCK_DATABASE))))
        alias = use_database(shared_postgres.url)

        def make(note):
            gate = RedisLockBackend("distcron", namespace, note=note)
            return CombinedLockBackend([gate, start(alias, namespace, note=note)])

        return make

    @pytest.fixture
    def backend(self, make):
        return make("node-a")

    @pytest.fixture
    def other(self, make):
        return make("node-b")

    @pytest.fixture
    def node_settings(self, shared_redis, shared_postgres, namespace, tmp_path):
        return {
            "CACHES": with_long_timeouts(cache_settings(shared_redis.url_of(LOCK_DATABASE))),
            "DATABASES": {"default": database_settings(shared_postgres.url, tmp_path)},
            "DISTCRON": {"NAMESPACE": namespace},
        }

    def test_three_processes_lose_no_increment(self, node_settings, tmp_path):
        counter = tmp_path / "counter"
        counter.write_text("0")
        nodes = [
            spawn_node(
                settings=node_settings,
                level="critical",
                counter=str(counter),
                times=3 * self.rounds,
            )
            for _ in range(3)
        ]
        for node in nodes:
            node.communicate(timeout=60)
        assert [node.returncode for node in nodes] == [0, 0, 0]
        assert counter.read_text() == str(9 * self.rounds)


@pytest.fixture
def gate():
    return MemoryLockBackend(note="gate")


@pytest.fixture
def namespace():
    return next(_namespaces)


@pytest.fixture
def database(shared_postgres, use_database, start, namespace):
    return start(use_database(shared_postgres.url), namespace)


@pytest.fixture
def other_session(database, start, namespace):
    """A session of another node."""
    return start("locks", namespace, note="node-b")


@pytest.fixture
def stoppable_database(own_postgres, use_database, start):
    """A database that the test stops."""
    return start(use_database(own_postgres.url))


@pytest.fixture
def combined(gate, database):
    return CombinedLockBackend([gate, database])


def names(backend):
    return [info.name for info in backend.held()]


def test_database_conflict_releases_the_first_lock(combined, gate, other_session):
    take(other_session, "schedule:1")
    assert take(combined, "schedule:1") == {}
    assert names(gate) == []


def test_only_names_lost_at_the_database_are_released(combined, gate, database, other_session):
    take(other_session, "schedule:2")
    assert set(take(combined, "schedule:1", "schedule:2", "schedule:3")) == {
        "schedule:1",
        "schedule:3",
    }
    assert names(gate) == ["schedule:1", "schedule:3"]
    assert names(database) == ["schedule:1", "schedule:2", "schedule:3"]


def test_first_lock_conflict_skips_the_database(gate, stoppable_database, own_postgres):
    take(gate, "schedule:1")
    own_postgres.stop()
    assert take(CombinedLockBackend([gate, stoppable_database]), "schedule:1") == {}


def test_losing_the_database_lock_releases_the_first_lock(combined, gate, other_session):
    won = take(combined, "schedule:1")
    other_session.force_release("schedule:1")
    assert combined.renew(won.values(), LONG) == {}
    assert names(gate) == []


def test_losing_the_first_lock_releases_the_database_lock(combined, gate, other_session):
    won = take(combined, "schedule:1", "schedule:2")
    gate.force_release("schedule:1")
    assert set(combined.renew(won.values(), LONG)) == {"schedule:2"}
    assert set(take(other_session, "schedule:1", "schedule:2")) == {"schedule:1"}


def test_database_outage_rolls_back_the_first_lock(gate, stoppable_database, own_postgres):
    both = CombinedLockBackend([gate, stoppable_database])
    own_postgres.stop()
    with pytest.raises(LockUnavailable):
        take(both, "schedule:1")
    assert names(gate) == []


def test_release_frees_the_first_lock_during_a_database_outage(
    gate, stoppable_database, own_postgres
):
    both = CombinedLockBackend([gate, stoppable_database])
    won = take(both, "schedule:1")
    own_postgres.stop()
    with pytest.raises(LockUnavailable):
        both.release(won.values())
    assert names(gate) == []


def test_lease_is_the_one_that_ends_first(combined, gate, database, stopped_clock, monkeypatch):
    def slowly(call):
        def slow_call(*args):
            stopped_clock.advance(1)
            return call(*args)

        return slow_call

    for part in (gate, database):
        monkeypatch.setattr(part, "acquire", slowly(part.acquire))
        monkeypatch.setattr(part, "renew", slowly(part.renew))
    lease = take(combined, "schedule:1")["schedule:1"]
    assert lease.expires_at == stopped_clock.monotonic() + 59
    renewed = combined.renew([lease], LONG)["schedule:1"]
    assert renewed.expires_at == stopped_clock.monotonic() + 59


def test_lock_held_only_in_the_database_is_listed(combined, other_session):
    take(combined, "schedule:1")
    take(other_session, "schedule:2")
    assert [info.note for info in combined.held()] == ["gate", "node-b"]
    found = combined.inspect(["schedule:2", "schedule:1", "schedule:3"])
    assert {name: info.note for name, info in found.items()} == {
        "schedule:2": "node-b",
        "schedule:1": "gate",
    }


def test_force_release_ends_the_lock_in_every_part(combined, gate, other_session):
    take(other_session, "schedule:1")
    take(gate, "schedule:1")
    assert combined.force_release("schedule:1") is True
    assert set(take(combined, "schedule:1")) == {"schedule:1"}


def test_critical_level_combines_a_fast_lock_and_the_database(own_postgres, use_database, settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "LOCK_DATABASE": use_database(own_postgres.url)}
    level = get_level("critical", note="node-a")
    assert (level.backend.name, level.is_strict) == ("memory+database", True)
    assert set(take(level.backend, "schedule:1")) == {"schedule:1"}
    # Discards the level's backends, which closes their session.
    settings.DISTCRON = {}
    query = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"
    with own_postgres.connect() as link:
        # The server notices the end of a session a moment later.
        wait_for(lambda: link.execute(query).fetchone() == (0,), what="the lock to be gone")
