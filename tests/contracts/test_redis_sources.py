"""Locks on a Redis URL, and on cache aliases that a project already has."""

import copy
import pickle
import threading

import pytest
import redis
from django.core.cache import caches

from distcron_app.checks.doctor.redis import check_redis
from distcron_app.checks.settings import check_locks
from distcron_app.conf import get_config, setting_errors
from distcron_app.errors import LockNotAcquired, LockUnavailable
from distcron_app.locks import lock, wakeup
from distcron_app.locks.levels import get_backend
from distcron_app.locks.redis_clients import get_client, get_timeouts
from tests.services.redis import redis_server

pytestmark = pytest.mark.usefixtures("redis_timeouts")

LOCMEM = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
BUILTIN = "django.core.cache.backends.redis.RedisCache"
DJANGO_REDIS = "django_redis.cache.RedisCache"
PASSWORD = "s3cret"
KEY = "{distcron:lock}:name:export"
ALIASES = {
    "builtin": (BUILTIN, {}),
    "builtin-options": (BUILTIN, {"pool_class": "redis.BlockingConnectionPool"}),
    "pickle": (DJANGO_REDIS, {}),
    "herd": (DJANGO_REDIS, {"CLIENT_CLASS": "django_redis.client.HerdClient"}),
    "decoded": (DJANGO_REDIS, {"CONNECTION_POOL_KWARGS": {"decode_responses": True}}),
    "compressed-json": (
        DJANGO_REDIS,
        {
            "SERIALIZER": "django_redis.serializers.json.JSONSerializer",
            "COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor",
            "IGNORE_EXCEPTIONS": True,
        },
    ),
}
unpickled = []


def record_unpickling():
    unpickled.append(True)


class Tripwire:
    def __reduce__(self):
        return record_unpickling, ()


@pytest.fixture(scope="module")
def server():
    with redis_server("--user", "app", "on", f">{PASSWORD}", "~*", "&*", "+@all") as server:
        yield server


@pytest.fixture
def url(server):
    return f"redis://app:{PASSWORD}@127.0.0.1:{server.port}/3"


@pytest.fixture
def client(url):
    client = redis.Redis.from_url(url)
    yield client
    client.flushall()
    client.connection_pool.disconnect()


@pytest.fixture(params=["url", *ALIASES])
def source(request, settings, url):
    if request.param == "url":
        settings.CACHES = LOCMEM
        settings.DISTCRON = {"REDIS_URL": url}
    else:
        backend, options = ALIASES[request.param]
        settings.CACHES = {"default": {"BACKEND": backend, "LOCATION": url, "OPTIONS": options}}
        settings.DISTCRON = {"REDIS_ALIAS": "default"}
    return get_config().redis_source


def test_one_setting_gives_redis_locks(source, client, settings):
    before = copy.deepcopy(settings.CACHES)
    assert check_locks(None) == []
    assert get_timeouts(source) == (0.5, 0.5)
    with lock("export", ttl=60):
        assert client.exists(KEY)
        assert [info.name for info in get_backend().held()] == ["name:export"]
        with pytest.raises(LockNotAcquired), lock("export", ttl=60):
            pass
    assert not client.exists(KEY)
    assert before == settings.CACHES


def test_wakeup_messages_arrive(source):
    woken = threading.Event()
    listener = wakeup.WakeupListener(woken.set)
    listener.start()
    try:
        assert listener.ready.wait(30)
        wakeup.wake_nodes()
        assert woken.wait(30)
    finally:
        listener.stop(timeout=60)


def test_lock_values_are_never_unpickled(source, client):
    client.set(KEY, pickle.dumps(Tripwire()))
    with pytest.raises(LockNotAcquired), lock("export", ttl=60):
        pass
    assert unpickled == []


def test_doctor_takes_a_lock_and_hides_the_password(source):
    findings = list(check_redis(get_config()))
    levels = {finding.code: finding.level for finding in findings}
    assert levels["redis.lock"] == "ok"
    assert levels.get("redis.shared") == ("warning" if source == "default" else None)
    assert PASSWORD not in repr([findings, get_config()])


def test_pool_of_the_cache_is_not_changed(settings, url):
    settings.CACHES = {"default": {"BACKEND": DJANGO_REDIS, "LOCATION": url}}
    ours = get_client("default").connection_pool
    theirs = caches["default"].client.get_client().connection_pool
    assert ours is not theirs
    assert "socket_timeout" not in theirs.connection_kwargs


@pytest.mark.parametrize("backend", [BUILTIN, DJANGO_REDIS])
def test_first_of_several_servers_holds_the_locks(settings, server, url, client, backend):
    settings.CACHES = {"default": {"BACKEND": backend, "LOCATION": [url, server.url_of(4)]}}
    settings.DISTCRON = {"REDIS_ALIAS": "default"}
    with lock("export", ttl=60):
        assert client.exists(KEY)


def test_hung_server_times_out_even_if_the_cache_ignores_exceptions(
    settings, own_redis, redis_timeouts
):
    cache = {"BACKEND": DJANGO_REDIS, "LOCATION": own_redis.url}
    settings.CACHES = {"default": {**cache, "OPTIONS": {"IGNORE_EXCEPTIONS": True}}}
    settings.DISTCRON = {"REDIS_ALIAS": "default"}
    own_redis.pause()
    with pytest.raises(LockUnavailable, match="Timeout"), lock("export", ttl=60):
        pass
    assert redis_timeouts.expired == [0.5, 0.5]


@pytest.mark.parametrize(
    "value",
    [
        "localhost:6379",
        f"http://:{PASSWORD}@localhost",
        f"redis://:{PASSWORD}@localhost:port/0",
        f"redis://:{PASSWORD}@localhost/zero",
        f"redis://:1#{PASSWORD}@localhost/0",
        "redis://localhost/0?socket_timeout=soon",
        "unix://",
        ["redis://localhost"],
        6379,
    ],
)
def test_invalid_url_is_rejected_without_repeating_it(value):
    (problem,) = setting_errors({"REDIS_URL": value})
    assert "valid Redis URL" in str(problem)
    assert PASSWORD not in str(problem)


def test_unknown_url_option_fails_the_system_check(settings, url):
    settings.DISTCRON = {"REDIS_URL": f"{url}?colour=red"}
    (message,) = check_locks(None)
    assert (message.id, "colour" in message.msg) == ("distcron.E017", True)
    assert PASSWORD not in str(message)


def test_url_is_rejected_as_an_alias(url):
    (problem,) = setting_errors({"REDIS_ALIAS": url})
    assert "not a URL" in str(problem)


@pytest.mark.parametrize("value", [None, ""])
def test_empty_url_means_not_set(settings, value):
    settings.CACHES = LOCMEM
    settings.DISTCRON = {"REDIS_URL": value}
    assert get_config().effective_lock_backend == "file"


def test_misspelled_alias_is_reported(settings):
    settings.DISTCRON = {"REDIS_ALIAS": "defualt"}
    assert [message.id for message in check_locks(None)] == ["distcron.W015"]


def test_doctor_names_the_alias_that_shares_a_database(settings, url):
    cache = {"BACKEND": BUILTIN, "LOCATION": url}
    settings.CACHES = {"default": cache, "locks": cache}
    settings.DISTCRON = {"REDIS_ALIAS": "locks"}
    (shared,) = (each for each in check_redis(get_config()) if each.code == "redis.shared")
    assert "CACHES['locks']" in shared.fix
