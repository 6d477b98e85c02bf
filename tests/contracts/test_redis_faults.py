"""Redis crashes, hangs, data loss, full memory and external changes to keys."""

import gc
import os
import signal
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from django.core.cache import caches
from django_redis import get_redis_connection

from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.locks.base import Lease, schedule_lock_name
from distcron_app.locks.levels import get_backend
from distcron_app.locks.redis import RedisLockBackend
from distcron_app.locks.redis_clients import get_client
from distcron_app.locks.redis_connection import publish
from tests.contracts.conftest import LOCK_DATABASE, documented_acl
from tests.contracts.lock_contract import LONG, take
from tests.services import wait_for
from tests.services.proxy import tcp_proxy
from tests.services.redis import redis_server

KEY = "{test:lock}:schedule:1"
UNKNOWN = Lease(name="schedule:1", owner_token="f00d", expires_at=0.0)


@pytest.fixture
def backend(own_redis, use_redis):
    use_redis(own_redis.url_of(LOCK_DATABASE))
    return RedisLockBackend("distcron", "test", note="node-a")


@pytest.fixture
def client(own_redis):
    with own_redis.client(LOCK_DATABASE) as client:
        yield client


@pytest.fixture
def proxy(own_redis):
    with tcp_proxy(own_redis.port) as proxy:
        yield proxy


@pytest.fixture
def proxied(proxy, use_redis):
    """A backend behind the proxy."""
    use_redis(f"redis://127.0.0.1:{proxy.port}/{LOCK_DATABASE}")
    backend = RedisLockBackend("distcron", "test", note="node-a")
    # The scripts are now cached, so the next reply comes from a script that ran.
    won = take(backend, "schedule:0")
    backend.renew(won.values(), LONG)
    backend.release(won.values())
    return backend


def test_acquire_whose_reply_is_lost_still_wins(proxied, proxy, client):
    proxy.drop_next_reply(b"EVAL")
    won = take(proxied, "schedule:1")
    assert proxy.dropped == 1
    assert client.get(KEY).startswith(won["schedule:1"].owner_token.encode())


def test_renew_whose_reply_is_lost_still_renews(proxied, proxy):
    """A long job's lease survives one dropped connection."""
    won = take(proxied, "schedule:1")
    proxy.drop_next_reply(b"EVAL")
    assert set(proxied.renew(won.values(), LONG)) == {"schedule:1"}
    assert proxy.dropped == 1


def test_release_whose_reply_is_lost_still_releases(proxied, proxy, client):
    """The retry happens within the same call."""
    won = take(proxied, "schedule:1")
    proxy.drop_next_reply(b"EVAL")
    proxied.release(won.values())
    assert proxy.dropped == 1
    assert client.get(KEY) is None


def test_renew_over_a_connection_that_was_cut_still_renews(proxied, proxy):
    won = take(proxied, "schedule:1")
    proxy.cut()
    assert set(proxied.renew(won.values(), LONG)) == {"schedule:1"}


def test_failed_release_can_be_retried_with_the_same_lease(proxied, proxy, client):
    """The error reports that Redis is unreachable, and the token is kept."""
    won = take(proxied, "schedule:1")
    proxy.refuse()
    with pytest.raises(LockUnavailable, match="'redis': unavailable, ConnectionError: Error 111"):
        proxied.release(won.values())
    assert client.exists(KEY)
    proxy.accept()
    assert proxied.release(won.values()) == {"schedule:1"}
    assert not client.exists(KEY)


def test_reply_to_an_interrupted_call_is_not_read_by_the_next(proxied, proxy):
    class Interrupted(BaseException):
        pass

    def interrupt(*_: object) -> None:
        raise Interrupted

    proxied.acquire({"schedule:1": "5eed"}, LONG)
    before = signal.signal(signal.SIGALRM, interrupt)
    proxy.hold_replies()
    try:
        with pytest.raises(Interrupted):
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            proxied.inspect(["schedule:2"])
    finally:
        signal.signal(signal.SIGALRM, before)
    proxy.heal()
    assert set(proxied.inspect(["schedule:1"])) == {"schedule:1"}


def test_request_without_a_reply_is_retried_once(proxied, proxy, redis_timeouts):
    proxy.drop_next_reply(b"EVAL", hang=True)
    redis_timeouts.is_hung = lambda port: proxy.dropped > len(redis_timeouts.expired)
    assert set(take(proxied, "schedule:1")) == {"schedule:1"}
    assert (proxy.dropped, redis_timeouts.expired) == (1, [0.5])


def test_tokens_of_a_failed_acquire_are_released_at_the_next_contact(
    proxied, proxy, client, redis_timeouts
):
    proxy.hold_replies()
    redis_timeouts.is_hung = lambda port: port == proxy.port
    with pytest.raises(LockUnavailable):
        take(proxied, "schedule:1")
    wait_for(lambda: client.get(KEY), what="the orphaned lock")
    redis_timeouts.is_hung = lambda port: False
    proxy.cut()
    proxy.heal()
    take(proxied, "schedule:2")
    assert client.get(KEY) is None


def test_one_batch_is_one_round_trip(proxied, proxy, client):
    before = proxy.round_trips
    # Otherwise the reply to the first script could pass the proxy before the last one has.
    proxy.hold_replies()
    with ThreadPoolExecutor() as threads:
        won = threads.submit(take, proxied, *map(schedule_lock_name, range(1, 1201)))
        try:
            wait_for(lambda: client.scard("{test:lock}-names") == 1200, what="the whole batch")
        finally:
            proxy.heal()
    assert len(won.result()) == 1200
    assert proxy.round_trips - before == 1


def test_script_flush_changes_nothing(backend, client):
    names = [schedule_lock_name(number) for number in range(1001)]
    won = take(backend, *names)
    client.script_flush()
    assert len(backend.renew(won.values(), LONG)) == 1001
    client.script_flush()
    assert len(backend.release(won.values())) == 1001


def test_flushall_loses_the_lease(backend, client):
    won = take(backend, "schedule:1")
    client.flushall()
    assert backend.renew(won.values(), LONG) == {}
    assert backend.held() == []


def test_dead_redis_is_unavailable_at_once(backend, own_redis, monkeypatch):
    take(backend, "schedule:1")
    own_redis.kill9()
    connect, attempts = redis.Connection._connect, []
    monkeypatch.setattr(
        redis.Connection, "_connect", lambda self: attempts.append(self) or connect(self)
    )
    with pytest.raises(LockUnavailable, match=r"'redis'.*Connection"):
        take(backend, "schedule:2")
    assert len(attempts) == 1


@pytest.mark.parametrize(
    "call",
    [
        lambda backend: backend.held(),
        lambda backend: backend.inspect(["schedule:1"]),
        lambda backend: backend.force_release("schedule:1"),
        lambda backend: backend.ping(),
        lambda backend: backend.release([UNKNOWN]),
        lambda backend: backend.renew([UNKNOWN], LONG),
    ],
)
def test_every_call_reports_a_dead_redis(backend, own_redis, call):
    own_redis.kill9()
    with pytest.raises(LockUnavailable):
        call(backend)


def test_restarted_redis_is_used_again(backend, own_redis):
    won = take(backend, "schedule:1")
    own_redis.kill9()
    own_redis.start()
    assert backend.renew(won.values(), LONG) == {}
    assert set(take(backend, "schedule:1")) == {"schedule:1"}


def test_restart_with_append_only_file_keeps_the_lock(use_redis):
    with redis_server("--appendfsync", "always", appendonly=True) as server:
        use_redis(server.url_of(LOCK_DATABASE))
        backend = RedisLockBackend("distcron", "test")
        won = take(backend, "schedule:1")
        server.kill9()
        server.start()
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}


@pytest.mark.parametrize("call", ["acquire", "renew", "release"])
def test_hung_redis_is_unavailable_after_two_timeouts(backend, own_redis, redis_timeouts, call):
    leases = take(backend, "schedule:1").values()
    own_redis.pause()
    with pytest.raises(LockUnavailable, match="Timeout"):
        if call == "acquire":
            take(backend, "schedule:2")
        elif call == "renew":
            backend.renew(leases, LONG)
        else:
            backend.release(leases)
    assert redis_timeouts.expired == [0.5, 0.5]


def test_hung_redis_costs_the_loop_one_second_once(backend, own_redis, redis_timeouts):
    guarded = get_backend()
    leases = take(guarded, "schedule:1").values()
    own_redis.pause()
    for call in (
        lambda: take(guarded, "schedule:2"),
        lambda: guarded.renew(leases, LONG),
        lambda: guarded.release(leases),
        guarded.held,
    ):
        with pytest.raises(LockUnavailable):
            call()
    # Each call would otherwise take one second.
    assert redis_timeouts.expired == [0.5, 0.5]
    own_redis.resume()
    wait_for(lambda: guarded.state == "closed", what="the breaker to close by itself")
    assert set(guarded.renew(leases, LONG)) == {"schedule:1"}


def test_breaker_opens_and_recovers(backend, own_redis):
    guarded = get_backend()
    guarded.ping()
    own_redis.pause()
    with pytest.raises(LockUnavailable):
        take(guarded, "schedule:1")
    assert guarded.state == "open"
    with pytest.raises(LockUnavailable, match=r"breaker open.* 0"):
        take(guarded, "schedule:1")
    own_redis.resume()
    wait_for(lambda: guarded.state == "closed", what="the breaker to close")
    assert set(take(guarded, "schedule:1")) == {"schedule:1"}


def test_clearing_the_default_cache_frees_no_lock(backend, own_redis, settings):
    settings.CACHES = {
        **settings.CACHES,
        "default": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": own_redis.url_of(1),
        },
    }
    won = take(backend, "schedule:1")
    caches["default"].set("page", "content")
    caches["default"].clear()
    assert caches["default"].get("page") is None
    assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
    get_redis_connection("default").connection_pool.disconnect()


def test_values_are_plain_text(backend, client):
    earliest, _ = client.time()
    lease = take(backend, "schedule:1")["schedule:1"]
    seconds, microseconds = client.time()
    token, granted_at, *rest = client.get(KEY).decode().split("|")
    assert (token, rest) == (lease.owner_token, ["60000", "0", "node-a"])
    assert earliest * 1000 <= int(granted_at) <= seconds * 1000 + microseconds // 1000


def test_keys_are_built_from_ids(backend, client):
    take(backend, schedule_lock_name(42))
    assert sorted(client.keys()) == [b"{test:lock}-names", b"{test:lock}:schedule:42"]


def test_every_lock_has_a_ttl(backend, client):
    take(
        backend,
        "schedule:1",
    )
    assert 0 < client.pttl(KEY) <= LONG


def test_namespaces_do_not_exclude_each_other(backend):
    take(backend, "schedule:1")
    stranger = RedisLockBackend("distcron", "other")
    assert set(take(stranger, "schedule:1")) == {"schedule:1"}
    assert [info.name for info in stranger.held()] == ["schedule:1"]


def test_planted_key_of_another_type_blocks_only_its_name(backend, client):
    client.rpush(KEY, "planted")
    assert set(take(backend, "schedule:1", "schedule:2")) == {"schedule:2"}
    info = backend.inspect(["schedule:1"])["schedule:1"]
    assert (info.owner_token, info.ttl_ms) == (None, None)


def test_planted_key_without_ttl_can_be_force_released(backend, client):
    client.set(KEY, "planted")
    assert backend.inspect(["schedule:1"])["schedule:1"].ttl_ms is None
    assert take(backend, "schedule:1") == {}
    assert backend.force_release("schedule:1") is True
    assert set(take(backend, "schedule:1")) == {"schedule:1"}


def test_lock_whose_ttl_was_removed_stays_listed(backend, client):
    """A lock without a TTL blocks forever, so it must be listed. An expired one is removed."""
    backend.acquire({"schedule:1": "5eed", "schedule:2": "f00d"}, LONG)
    client.persist(KEY)
    client.pexpire(KEY.replace("1", "2"), 1)
    wait_for(lambda: not client.exists(KEY.replace("1", "2")), what="the end of the other lock")

    def is_forgotten():
        take(backend, "schedule:3")
        assert [each.name for each in backend.held()] == ["schedule:1", "schedule:3"]
        return client.scard("{test:lock}-names") == 2

    wait_for(is_forgotten, what="expired locks to leave the index")


def test_documented_acl_allows_all_that_locks_need(own_redis, client, use_redis):
    client.execute_command(*documented_acl())
    use_redis(own_redis.url_of(LOCK_DATABASE).replace("//", "//distcron:pw@"))
    backend = RedisLockBackend("distcron", "distcron")
    # Expired locks are cleaned up on one call in sixteen.
    for _ in range(200):
        won = take(backend, "schedule:1")
        assert backend.renew(won.values(), LONG)
        assert backend.release(won.values())
    take(backend, "schedule:2")
    assert [each.name for each in backend.held()] == ["schedule:2"]
    assert backend.force_release("schedule:2")
    assert backend.ping() > 0


def test_planted_pickle_is_never_loaded(backend, client):
    # cbuiltins.exec: loading it would raise in this test.
    client.set(KEY, b"cbuiltins\nexec\n(S'raise SystemExit(3)'\ntR.")
    assert take(backend, "schedule:1") == {}
    assert "builtins" in backend.inspect(["schedule:1"])["schedule:1"].owner_token


@pytest.fixture
def fill(client):
    def fill() -> None:
        client.config_set("maxmemory-policy", "noeviction")
        client.config_set("maxmemory", 1)

    return fill


def test_full_redis_refuses_to_acquire(backend, fill):
    fill()
    with pytest.raises(LockUnavailable, match="OutOfMemoryError"):
        take(backend, "schedule:1")


def test_full_redis_still_renews_and_releases(backend, client, fill):
    won = take(backend, "schedule:1")
    fill()
    assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
    assert backend.release(won.values()) == {"schedule:1"}
    assert client.get(KEY) is None


def test_full_redis_behind_the_breaker_still_renews_and_releases(backend, fill):
    guarded = get_backend()
    won = take(guarded, "schedule:1")
    fill()
    for _ in range(2):
        with pytest.raises(LockUnavailable, match="OutOfMemoryError"):
            take(guarded, "schedule:2")
    assert guarded.state == "open"
    assert set(guarded.renew(won.values(), LONG)) == {"schedule:1"}
    assert guarded.release(won.values()) == {"schedule:1"}
    guarded.close()


@pytest.fixture
def make_unwritable(client, own_redis, fill):
    """Make Redis reject writes while it still responds."""

    def misconf() -> None:
        client.config_set("save", "3600 1")
        # Replace the file with a directory: even root cannot rename a file onto it.
        (own_redis.folder / "dump.rdb").mkdir()
        (own_redis.folder / "dump.rdb" / "in-the-way").touch()
        client.config_set("shutdown-on-sigterm", "nosave force")
        client.set("dirty", "1")
        client.bgsave()
        wait_for(
            lambda: client.info("persistence")["rdb_last_bgsave_status"] == "err",
            what="the failed save",
        )

    def no_authority() -> None:
        client.execute_command("ACL SETUSER default -@all +info")

    return {
        "MISCONF": misconf,
        "OutOfMemoryError": fill,
        "ReadOnlyError": lambda: client.replicaof("127.0.0.1", 1),
        "NoPermissionError": no_authority,
    }


@pytest.mark.parametrize(
    "error", ["MISCONF", "OutOfMemoryError", "ReadOnlyError", "NoPermissionError"]
)
def test_redis_error_raises_an_alert_but_a_lost_race_does_not(backend, make_unwritable, error):
    """A busy lock and a Redis error are distinct results."""
    take(backend, "schedule:1")
    assert take(backend, "schedule:1") == {}
    make_unwritable[error]()
    with pytest.raises(LockUnavailable, match=error) as caught:
        take(backend, "schedule:2")
    assert caught.value.refused is True
    with pytest.raises(LockUnavailable, match=error):
        backend.ping()


def test_redis_that_requires_a_password_is_unavailable(backend, client):
    take(backend, "schedule:1")
    client.config_set("requirepass", "secret")
    client.client_kill_filter(_type="normal", skipme=True)
    with pytest.raises(LockUnavailable, match="AuthenticationError"):
        take(backend, "schedule:2")


@pytest.mark.tier("ci")
def test_redis_that_loads_its_data_is_unavailable_and_then_keeps_the_locks(use_redis):
    # Loading takes five minutes, unless the test removes the delay.
    slow = ("--key-load-delay", "100000", "--loading-process-events-interval-bytes", "1024")
    with redis_server("--appendfsync", "always", *slow, appendonly=True) as server:
        use_redis(server.url_of(LOCK_DATABASE))
        backend = RedisLockBackend("distcron", "test")
        won = take(backend, "schedule:1")
        with server.client(LOCK_DATABASE) as client, client.pipeline() as pipe:
            for number in range(3000):
                pipe.set(f"other:{number}", os.urandom(1000))
            pipe.execute()
            client.bgrewriteaof()
            wait_for(
                lambda: not client.info("persistence")["aof_rewrite_in_progress"], what="the file"
            )
        server.kill9()
        starting = threading.Thread(target=server.start)
        starting.start()
        wait_for(lambda: "BusyLoadingError" in _refusal(backend), what="a BusyLoadingError")
        with server.client() as client:
            client.config_set("key-load-delay", 0)
        starting.join()
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}


def test_lock_that_redis_evicted_is_noticed_as_lost(backend, client):
    won = take(backend, "schedule:1")
    client.config_set("maxmemory-policy", "allkeys-lru")
    client.config_set("maxmemory", client.info("memory")["used_memory"] + 1_000_000)

    def is_evicted() -> bool:
        for number in range(200):
            client.set(f"page:{time.monotonic_ns()}:{number}", "x" * 1000)
        return not client.exists(KEY)

    wait_for(is_evicted, what="the eviction")
    assert backend.renew(won.values(), LONG) == {}
    client.config_set("maxmemory", 0)
    assert set(take(backend, "schedule:1")) == {"schedule:1"}


def test_single_connection_is_reused_and_returned_to_the_pool(backend):
    pool = get_client("distcron").connection_pool
    take(backend, "schedule:1")
    take(backend, "schedule:2")
    in_use = len(pool._in_use_connections)
    backend.close()
    assert (in_use, len(pool._in_use_connections)) == (1, 0)
    forgotten = RedisLockBackend("distcron", "test")
    take(forgotten, "schedule:3")
    del forgotten
    gc.collect()
    assert len(pool._in_use_connections) == 0


def test_broken_connection_is_returned_to_the_pool_once(proxied, proxy):
    """Otherwise another thread could take it from the pool and read the first one's replies."""
    take(proxied, "schedule:1")
    proxy.cut()
    take(proxied, "schedule:2")
    gc.collect()
    pool = get_client("distcron").connection_pool
    assert (len(pool._in_use_connections), pool._available_connections) == (1, [])


def test_publishing_in_an_exit_handler_returns_the_connection(backend, monkeypatch):
    pool = get_client("distcron").connection_pool
    before = len(pool._in_use_connections)
    monkeypatch.setattr(weakref.finalize, "_shutdown", True)  # as its own exit handler sets it
    publish("distcron", "test:wakeup")
    assert len(pool._in_use_connections) == before


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forked_child_does_not_use_the_parents_connection(backend):
    won = take(backend, "schedule:1")
    child = os.fork()
    if child == 0:
        # Ends the child if it deadlocks on an inherited lock.
        signal.alarm(60)
        try:
            for number in range(200):
                backend.acquire({f"child:{number}": "c"}, LONG)
            names = [info.name for info in backend.held()]
            os._exit(0 if len(names) == 201 else 3)
        finally:
            os._exit(4)
    for _ in range(200):
        assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
    assert os.waitpid(child, 0)[1] == 0
    assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}


def test_node_label_that_is_not_text_is_stored_readably(backend):
    strange = RedisLockBackend("distcron", "test", note="a\udcff|b")
    take(strange, "schedule:1")
    assert strange.inspect(["schedule:1"])["schedule:1"].note == "a?|b"


def test_missing_alias_is_refused(settings):
    settings.CACHES = {}
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    with pytest.raises(ConfigurationError, match=r"no usable.*client"):
        get_backend()


def _refusal(backend) -> str:
    try:
        backend.ping()
    except LockUnavailable as error:
        return str(error)
    return ""
