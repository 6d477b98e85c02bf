import threading
from unittest import mock

import pytest

from distcron_app.locks import wakeup
from tests.contracts.conftest import LOCK_DATABASE
from tests.services import HOST, free_port, wait_for


@pytest.fixture
def listen(monkeypatch):
    """Start listeners that are stopped after the test; each counts its calls."""
    monkeypatch.setattr(wakeup, "_WAIT_SECONDS", 0.1)
    started = []

    def start(on_wakeup=None):
        calls = []
        listener = wakeup.WakeupListener(on_wakeup or (lambda: calls.append(1)))
        listener.start()
        started.append(listener)
        return listener, calls

    yield start
    for listener in started:
        listener.stop(timeout=60)


@pytest.fixture
def redis_of_one(own_redis, use_redis):
    use_redis(own_redis.url_of(LOCK_DATABASE))
    return own_redis


def test_announcement_reaches_all_listeners(redis_of_one, listen):
    first, first_calls = listen()
    second, second_calls = listen()
    assert first.ready.wait(60)
    assert second.ready.wait(60)
    wakeup.wake_nodes()
    wait_for(lambda: first_calls and second_calls, what="both calls")
    assert (first_calls, second_calls) == ([1], [1])


def test_listener_survives_a_restart_of_redis(redis_of_one, listen):
    listener, calls = listen()
    assert listener.ready.wait(60)
    redis_of_one.kill9()
    wait_for(lambda: not listener.ready.is_set(), what="the loss to be noticed")
    redis_of_one.start()
    assert listener.ready.wait(60)
    wait_for(lambda: calls == [1], what="the poll after reconnecting")
    wakeup.wake_nodes()
    wait_for(lambda: calls == [1, 1], what="the wake-up message")


def test_listener_started_before_redis_finds_it(redis_of_one, listen, caplog):
    caplog.set_level("INFO", wakeup.logger.name)
    redis_of_one.kill9()
    listener, calls = listen()
    wait_for(lambda: "wakeup_disconnected" in caplog.text, what="the failed connect")
    redis_of_one.start()
    assert listener.ready.wait(60)
    wait_for(lambda: calls == [1], what="the poll after connecting")


def test_failing_callback_does_not_end_the_listener(redis_of_one, listen):
    outcomes = []

    def fail_first():
        outcomes.append(1)
        if len(outcomes) == 1:
            raise RuntimeError("first call")

    listener, _ = listen(fail_first)
    assert listener.ready.wait(60)
    wakeup.wake_nodes()
    wait_for(lambda: len(outcomes) == 1, what="the first call")
    wakeup.wake_nodes()
    wait_for(lambda: len(outcomes) == 2, what="the second call")


def test_other_namespaces_are_not_woken(redis_of_one, listen, settings):
    listener, calls = listen()
    assert listener.ready.wait(60)
    settings.DISTCRON = {**settings.DISTCRON, "NAMESPACE": "elsewhere"}
    wakeup.wake_nodes()
    settings.DISTCRON = {**settings.DISTCRON, "NAMESPACE": "distcron"}
    wakeup.wake_nodes()
    wait_for(lambda: calls, what="the second wake-up message")
    assert calls == [1]


def test_stop_ends_the_thread(redis_of_one, listen):
    listener, _ = listen()
    assert listener.ready.wait(60)
    listener.stop(timeout=60)
    assert not [t for t in threading.enumerate() if t.name == "distcron-wakeup"]


def test_a_stopped_listener_makes_no_call(redis_of_one, listen, monkeypatch):
    monkeypatch.setattr(wakeup, "_WAIT_SECONDS", 600)
    listener, calls = listen()
    assert listener.ready.wait(60)
    listener.stop()
    wakeup.wake_nodes()
    listener.stop(timeout=60)
    assert (calls, listener.ready.is_set()) == ([], False)


def test_a_wait_may_be_longer_than_the_socket_timeout(own_redis, settings, listen, caplog):
    caplog.set_level("INFO", wakeup.logger.name)
    url = f"{own_redis.url_of(LOCK_DATABASE)}?socket_timeout=0.5"
    settings.DISTCRON = {"LOCK_BACKEND": "redis", "REDIS_URL": url}
    with wakeup.get_client(wakeup.get_config().redis_source).pubsub() as subscription:
        subscription.subscribe("quiet")
        assert subscription.get_message(timeout=60)
        assert subscription.get_message(timeout=0.6) is None


def test_announcement_without_redis_is_silent(redis_of_one):
    redis_of_one.kill9()
    wakeup.wake_nodes()


def test_a_project_may_mock_the_client(settings):
    settings.DISTCRON = {"LOCK_BACKEND": "redis", "REDIS_URL": f"redis://{HOST}:{free_port()}/9"}
    client = mock.Mock(spec=["publish"])
    with mock.patch("distcron_app.locks.redis_connection.get_client", return_value=client):
        wakeup.wake_nodes()
    client.publish.assert_called_once()


def test_file_locks_start_no_listener(settings, listen):
    settings.DISTCRON = {"LOCK_BACKEND": "file"}
    listener, _ = listen()
    wakeup.wake_nodes()
    assert not listener.ready.is_set()
    assert not [t for t in threading.enumerate() if t.name == "distcron-wakeup"]
