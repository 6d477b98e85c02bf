"""The guarantees of ``lock()`` on each backend, and lost leases."""

import json
import logging
import os
import signal
import subprocess
import sys
import threading
from typing import Any

import pytest

from distcron_app.clock import Clock
from distcron_app.errors import (
    ConfigurationError,
    LeaseLost,
    LockNotAcquired,
    LockUnavailable,
)
from distcron_app.locks import lock
from distcron_app.locks.base import named_lock_name
from distcron_app.locks.levels import get_backend
from project.service_urls import cache_settings
from tests.contracts.conftest import LOCK_DATABASE
from tests.contracts.lock_contract import ROOT, elapsed_ms
from tests.contracts.named_holder import NAME, TTL, count_in_threads, renew_past_the_ttl
from tests.cost import hang_guard
from tests.messages import assert_mentions
from tests.quorum import with_long_timeouts
from tests.services import wait_for
from tests.services.proxy import tcp_proxy
from tests.sizes import size

THREAD = "distcron-locks"
KEY = "{distcron:lock}:name:export"


def renewers() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == THREAD]


def end_by_force(held: Any) -> None:
    """Force-release the lock, as an operator would."""
    assert held._backend.force_release(named_lock_name(held.name)) is True


def wait_until_lost(held: Any) -> None:
    wait_for(lambda: held.lost, what="the loss to be noticed")


def log_events(caplog: pytest.LogCaptureFixture) -> list[tuple[int, str]]:
    return [(record.levelno, record.getMessage().split()[0]) for record in caplog.records]


def spawn(**given: Any) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-W", "ignore", "-m", "tests.contracts.named_holder", json.dumps(given)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


class Reaction(logging.Handler):
    """Calls a function when a message is first logged, so that a test can act at that point."""

    def __init__(self, text: str, react: Any) -> None:
        super().__init__()
        self._text = text
        self._react = react
        self.happened = False

    def emit(self, record: logging.LogRecord) -> None:
        if self._text in record.getMessage() and not self.happened:
            self.happened = True
            self._react()

    def __enter__(self) -> Reaction:
        logging.getLogger("distcron.locks").addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger("distcron.locks").removeHandler(self)


@pytest.fixture(autouse=True)
def program(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["/srv/shop/manage.py", "export", "--token", "s3cret"])


@pytest.fixture(autouse=True)
def all_info(caplog):
    caplog.set_level(logging.INFO, "distcron.locks")
    yield
    wait_for(lambda: not renewers(), what="the end of the thread")


class NamedLockContract:
    @pytest.fixture(autouse=True)
    def long_default_ttl(self, locks, settings):
        settings.DISTCRON = {**settings.DISTCRON, "LOCK_TTL_SECONDS": TTL}

    def test_block_holds_the_lock_and_frees_it(self, locks):
        for _ in range(2):
            with lock(NAME, ttl=60) as held:
                assert (held.name, held.lost, held.cause) == (NAME, False, "")
                held.check()

    def test_busy_lock_reports_its_holder_and_remaining_ttl(self, locks):
        started = Clock().monotonic()
        with lock(NAME, ttl=60), pytest.raises(LockNotAcquired) as caught, lock(NAME):
            raise AssertionError("two inside")
        error = caught.value
        assert error.holder == f"node-a pid {os.getpid()} manage.py export"
        assert 60_000 - elapsed_ms(started) <= error.ttl_ms <= 60_000
        assert 0 <= error.age_ms <= elapsed_ms(started)
        assert_mentions(error, "'export'", error.holder, "TTL")

    def test_program_is_shown_as_the_holder(self, locks):
        with (
            lock(NAME, program="pg_dump\n--all"),
            pytest.raises(LockNotAcquired) as caught,
            lock(NAME),
        ):
            raise AssertionError("two inside")
        assert caught.value.holder == f"node-a pid {os.getpid()} pg_dump --all"

    def test_other_names_are_free(self, locks):
        with lock(NAME), lock("import"), lock("EXPORT"), lock("export "):
            assert len(renewers()) == 1

    def test_lock_object_is_reusable_by_one_block_at_a_time(self, locks):
        guard = lock(NAME)
        with guard:
            with pytest.raises(LockNotAcquired), guard:
                raise AssertionError("two inside")
            with pytest.raises(LockNotAcquired), lock(NAME):
                raise AssertionError("two inside")
        with guard:
            pass

    def test_waiting_ends_when_the_lock_is_free(self, locks):
        entered = threading.Event()

        def enter() -> None:
            with lock(NAME, wait=30):
                entered.set()

        with lock(NAME):
            thread = threading.Thread(target=enter)
            thread.start()
            assert not entered.wait(0.1)
        assert entered.wait(60)
        thread.join()

    def test_waiting_times_out_on_time(self, locks):
        with lock(NAME):
            started = Clock().monotonic()
            with pytest.raises(LockNotAcquired), lock(NAME, wait=0.1):
                raise AssertionError("two inside")
            assert Clock().monotonic() - started >= 0.1

    def test_exception_in_the_block_propagates_and_releases_the_lock(self, locks):
        with pytest.raises(KeyError, match="body"), lock(NAME):
            raise KeyError("body")
        with lock(NAME):
            pass

    def test_block_may_end_in_another_thread(self, locks):
        guard = lock(NAME)
        guard.__enter__()
        thread = threading.Thread(target=guard.__exit__, args=(None, None, None))
        thread.start()
        thread.join()
        with lock(NAME):
            pass

    def test_lock_outlives_its_ttl_by_renewal(self, locks, stopped_clock):
        with lock(NAME, ttl=TTL) as held:
            renew_past_the_ttl(stopped_clock, held)
            assert held._backend.held()[0].renewals == 4
            held.check()
            with pytest.raises(LockNotAcquired), lock(NAME):
                raise AssertionError("two inside")

    def test_one_thread_renews_all(self, locks, stopped_clock):
        with lock("one", ttl=TTL) as one, lock("two", ttl=TTL) as two, lock("three", ttl=3600):
            renew_past_the_ttl(stopped_clock, one, two)
            assert (one.lost, two.lost) == (False, False)
            assert len(renewers()) == 1

    def test_thread_ends_with_the_last_block(self, locks):
        with lock("one"):
            with lock("two"):
                pass
            assert len(renewers()) == 1
        wait_for(lambda: not renewers(), what="the end of the thread")

    def test_force_release_loses_the_lease(self, locks, caplog, stopped_clock):
        with lock(NAME, ttl=TTL) as held:
            end_by_force(held)
            stopped_clock.advance(TTL / 3)
            wait_until_lost(held)
            with pytest.raises(LeaseLost, match=r"'export'.*expired"):
                held.check()
        assert log_events(caplog) == [
            (logging.WARNING, "lock_lost"),
            (logging.WARNING, "lock_left_after_loss"),
        ]

    def test_loss_hides_neither_result_nor_error(self, locks, caplog):
        @lock(NAME)
        def work(fails: bool) -> str:
            end_by_force(next(iter(_held())))
            if fails:
                raise KeyError("body")
            return "result"

        assert work(False) == "result"
        with pytest.raises(KeyError, match="body"):
            work(True)
        assert (
            log_events(caplog)
            == [
                (logging.WARNING, "lock_lost"),
                (logging.WARNING, "lock_left_after_loss"),
            ]
            * 2
        )

    def test_late_exit_does_not_release_the_next_holders_lock(self, locks):
        guard = lock(NAME, ttl=60)
        first = guard.__enter__()
        end_by_force(first)
        with lock(NAME, ttl=60) as second:
            assert first.lost
            guard.__exit__(None, None, None)
            with pytest.raises(LockNotAcquired), lock(NAME):
                raise AssertionError("two inside")
            second.check()

    def test_decorated_function_runs_under_the_lock(self, locks):
        @lock(NAME)
        def export(page: int, *, size: int = 10) -> tuple[int, int]:
            """Export one page."""
            with pytest.raises(LockNotAcquired), lock(NAME):
                raise AssertionError("two inside")
            return page, size

        assert (export(3, size=5), export(4)) == ((3, 5), (4, 10))
        assert (export.__name__, export.__doc__) == ("export", "Export one page.")

    def test_decorated_method_runs_under_the_lock(self, locks):
        class Exporter:
            @lock(NAME)
            def export(self) -> Exporter:
                return self

        exporter = Exporter()
        assert exporter.export() is exporter

    def test_decorated_call_raises_while_the_lock_is_taken(self, locks):
        export = lock(NAME)(lambda: "result")
        with lock(NAME), pytest.raises(LockNotAcquired):
            export()
        assert export() == "result"

    def test_decorated_call_can_be_skipped_while_the_lock_is_busy(self, locks, caplog):
        export = lock(NAME, busy="skip")(lambda: "result")
        with lock(NAME):
            assert export() is None
        assert export() == "result"
        assert caplog.messages == [
            f"lock_busy name='export' holder='node-a pid {os.getpid()} manage.py export' skipped=1"
        ]

    def test_skipping_hides_no_other_busy_lock(self, locks):
        @lock(NAME, busy="skip")
        def export() -> None:
            with lock("inner"):
                raise AssertionError("two inside")

        with lock("inner"), pytest.raises(LockNotAcquired, match="'inner'"):
            export()

    @pytest.mark.tier("ci")
    def test_fifty_threads_lose_no_increment(self, locks, tmp_path):
        counter = tmp_path / "counter"
        counter.write_text("0")
        count_in_threads(counter, times=4, threads=50)
        assert counter.read_text() == "200"


def _held() -> list[Any]:
    from distcron_app.locks import named

    return list(named._renewer._guards)


class TestMemory(NamedLockContract):
    @pytest.fixture
    def locks(self, settings):
        settings.DISTCRON = {"LOCK_BACKEND": "memory", "NODE_NAME": "node-a"}


class SharedContract(NamedLockContract):
    """Tests for backends that are shared between processes."""

    @pytest.fixture
    def holder(self, node_settings):
        node = spawn(settings=node_settings, do="check")
        assert node.stdout.readline() == "held\n"
        yield node
        node.kill()
        node.communicate()

    @pytest.mark.tier("ci")
    def test_processes_of_five_threads_lose_no_increment(self, locks, node_settings, tmp_path):
        counter = tmp_path / "counter"
        counter.write_text("0")
        given = {"do": "count", "counter": str(counter), "times": 3, "threads": 5}
        nodes = [spawn(settings=node_settings, **given) for _ in range(size(3, full=10))]
        for node in nodes:
            node.communicate(timeout=120)
        assert [node.returncode for node in nodes] == [0] * len(nodes)
        assert counter.read_text() == str(15 * len(nodes))

    @pytest.mark.tier("ci")
    def test_killed_process_frees_its_lock_by_the_ttl(self, locks, holder, expire):
        with pytest.raises(LockNotAcquired, match=f"pid {holder.pid} named_holder.py"), lock(NAME):
            raise AssertionError("two inside")
        holder.send_signal(signal.SIGKILL)
        holder.wait()
        expire()
        with lock(NAME, wait=60):
            pass

    @pytest.mark.tier("ci")
    def test_process_paused_past_its_ttl_is_notified(self, locks, holder):
        said, _ = holder.communicate(f"{TTL}\n", timeout=60)
        assert "'export'" in said and "not renewed" in said
        assert holder.returncode == 0

    @pytest.mark.tier("ci")
    def test_forked_child_holds_nothing_and_frees_nothing(self, locks, node_settings):
        node = spawn(settings=node_settings, do="fork")
        assert node.stdout.readline() == "held\n"
        with pytest.raises(LockNotAcquired), lock(NAME):
            raise AssertionError("two inside")
        said, _ = node.communicate("0\n", timeout=60)
        lost, parent = said.splitlines()
        assert "'export'" in lost and "forked" in lost
        assert parent == "still held"
        with lock(NAME):
            pass


class TestFile(SharedContract):
    @pytest.fixture
    def node_settings(self, tmp_path):
        folder = str(tmp_path / "locks")
        return {
            "DISTCRON": {
                "LOCK_BACKEND": "file",
                "LOCK_DIRECTORY": folder,
                "NODE_NAME": "node-a",
            }
        }

    @pytest.fixture
    def locks(self, settings, node_settings):
        settings.DISTCRON = node_settings["DISTCRON"]

    @pytest.fixture
    def expire(self):
        """A file lock ends with its process."""
        return lambda: None


class TestRedis(SharedContract):
    @pytest.fixture
    def url(self, shared_redis):
        with shared_redis.client(LOCK_DATABASE) as client:
            client.flushdb()
        return shared_redis.url_of(LOCK_DATABASE)

    @pytest.fixture
    def node_settings(self, url):
        return {
            "CACHES": with_long_timeouts(cache_settings(url)),
            "DISTCRON": {"LOCK_BACKEND": "redis", "NODE_NAME": "node-a"},
        }

    @pytest.fixture
    def locks(self, use_caches, node_settings):
        use_caches(node_settings["CACHES"])

    @pytest.fixture
    def expire(self, shared_redis):
        """Let the TTL that the lock has in Redis run out now."""

        def expire():
            with shared_redis.client(LOCK_DATABASE) as client:
                assert 0 < client.pttl(KEY) <= TTL * 1000
                client.pexpire(KEY, 1)

        return expire

    def test_holder_is_shown_with_the_locks_of_schedules(self, locks):
        with lock(NAME, ttl=60):
            (info,) = get_backend().held()
        assert info.name == "name:export"
        assert info.note.startswith(f"node-a pid {os.getpid()} ")

    @pytest.mark.tier("ci")
    def test_next_holder_acquires_while_the_first_is_paused(self, locks, holder, expire):
        holder.send_signal(signal.SIGSTOP)
        expire()
        with lock(NAME, ttl=60, wait=60) as held:
            holder.send_signal(signal.SIGCONT)
            said, _ = holder.communicate(f"{TTL}\n", timeout=60)
            assert "lease lost" in said
            held.check()
            with pytest.raises(LockNotAcquired), lock(NAME):
                raise AssertionError("two inside")


class TestRedisFaults:
    @pytest.fixture
    def proxy(self, own_redis):
        with tcp_proxy(own_redis.port) as proxy:
            yield proxy

    @pytest.fixture(autouse=True)
    def locks(self, proxy, use_caches):
        use_caches(
            with_long_timeouts(cache_settings(f"redis://127.0.0.1:{proxy.port}/{LOCK_DATABASE}"))
        )

    @pytest.fixture
    def key(self, own_redis):
        """Return the value of the lock's key in Redis."""
        with own_redis.client(LOCK_DATABASE) as client:
            yield lambda: client.get(KEY)

    def test_lock_is_not_granted_while_redis_is_down(self, proxy):
        proxy.refuse()
        with hang_guard(), pytest.raises(LockUnavailable), lock(NAME, wait=3600):
            raise AssertionError("inside without a lock")

    @pytest.mark.tier("ci")
    def test_fifty_threads_at_once_do_not_exhaust_the_connections(self, proxy):
        def enter(number: int) -> None:
            with lock(f"export {number}", ttl=60):
                done.append(number)

        done: list[int] = []
        proxy.delay_seconds = 0.1
        threads = [threading.Thread(target=enter, args=(number,)) for number in range(50)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert sorted(done) == list(range(50))

    def test_release_whose_reply_is_cut_releases(self, proxy, key):
        with lock(NAME, ttl=60):
            assert key()
            proxy.drop_next_reply(b"EVAL")
        assert proxy.dropped == 1
        assert key() is None

    def test_failed_release_is_retried_once(self, proxy, key, caplog):
        with Reaction("next='retry'", proxy.accept) as reaction:
            with lock(NAME, ttl=60):
                proxy.refuse()
            assert reaction.happened
        assert log_events(caplog) == [(logging.WARNING, "lock_release_failed")]
        assert key() is None

    def test_release_that_fails_twice_is_left_to_the_ttl(self, proxy, key, caplog, stopped_clock):
        def work() -> str:
            with lock(NAME, ttl=60):
                proxy.refuse()
                return "result"

        assert work() == "result"
        releases = [text for text in caplog.messages if text.startswith("lock_release_failed")]
        assert len(releases) == 2
        assert "next='retry'" in releases[0]
        assert "next='expires in 60.0 s'" in releases[1]
        assert key() is not None

    def test_failed_release_keeps_the_error_of_the_block(self, proxy):
        with pytest.raises(KeyError, match="body"), lock(NAME, ttl=60):
            proxy.refuse()
            raise KeyError("body")

    def test_failed_renewal_is_retried(self, proxy, key, caplog, stopped_clock):
        reaction = Reaction("lock_renew_failed", proxy.accept)
        with reaction, lock(NAME, ttl=TTL) as held:
            proxy.refuse()
            end = held._lease.expires_at
            stopped_clock.advance(TTL / 3)
            wait_for(lambda: reaction.happened, what="the renewal that fails")
            wait_for(
                lambda: held._renew_at < stopped_clock.monotonic() + 1, what="a retry to be due"
            )
            stopped_clock.advance(1)
            wait_for(lambda: held._lease.expires_at > end, what="the next renewal")
            held.check()
            assert key()
        assert log_events(caplog) == [(logging.WARNING, "lock_renew_failed")]

    def test_lease_without_renewal_past_its_ttl_is_lost_and_the_result_stays(
        self, proxy, caplog, stopped_clock
    ):
        def work() -> str:
            with lock(NAME, ttl=TTL) as held:
                proxy.refuse()
                stopped_clock.advance(TTL + 1)
                wait_until_lost(held)
                proxy.accept()
                with pytest.raises(LeaseLost, match=r"not renewed.* 601\.0 s"):
                    held.check()
                return "result"

        assert work() == "result"
        assert log_events(caplog)[-1] == (logging.WARNING, "lock_left_after_loss")
        assert [word for _, word in log_events(caplog)].count("lock_lost") == 1

    def test_lost_lease_is_detected_without_a_check(self, proxy, stopped_clock):
        with Reaction("lock_lost", lambda: None) as reaction, lock(NAME, ttl=TTL):
            proxy.refuse()
            stopped_clock.advance(TTL)
            wait_for(lambda: reaction.happened, what="the loss to be logged")

    def test_failing_renewal_of_one_lock_does_not_stop_the_thread(
        self, proxy, settings, stopped_clock
    ):
        with lock(NAME, ttl=TTL) as lost:
            proxy.refuse()
            settings.DISTCRON = {"LOCK_BACKEND": "redis", "LOCK_LEVELS": {"local": ["memory"]}}
            with lock("local", ttl=TTL, level="local") as kept:
                renew_past_the_ttl(stopped_clock, kept)
                assert (lost.lost, kept.lost) == (True, False)


class TestValues:
    @pytest.fixture(autouse=True)
    def locks(self, settings, stopped_clock):
        settings.DISTCRON = {"LOCK_BACKEND": "memory", "LOCK_TTL_SECONDS": 7.0}

    @pytest.mark.parametrize("ttl", [0, 0.5, -1, 3601, float("nan"), float("inf")])
    def test_ttl_out_of_range_is_refused(self, ttl):
        with pytest.raises(ValueError, match=rf"Lock 'export': ttl .* 1 and 3600 .*{ttl}"):
            lock(NAME, ttl=ttl)

    @pytest.mark.parametrize("wait", [-0.1, float("nan")])
    def test_wait_out_of_range_is_refused(self, wait):
        with pytest.raises(ValueError, match=rf"wait .* 0 and inf .*{wait}"):
            lock(NAME, wait=wait)

    @pytest.mark.parametrize("value", ["60", True, None])
    def test_non_numeric_seconds_are_rejected(self, value):
        with pytest.raises(TypeError, match=rf"wait .*number.* {value!r}"):
            lock(NAME, wait=value)

    @pytest.mark.parametrize(
        ("name", "message"),
        [("", "got 0"), ("n" * 201, "got 201"), ("a\udcff", "is not valid Unicode")],
    )
    def test_invalid_name_is_rejected(self, name, message):
        with pytest.raises(ValueError, match=message):
            lock(name)

    def test_name_that_is_not_text_is_refused(self):
        with pytest.raises(TypeError, match=r"name.*string.* 7"):
            lock(7)  # type: ignore[arg-type]

    def test_longest_name_is_accepted(self):
        with lock("ж" * 200):
            pass

    def test_default_ttl_is_read_from_the_settings_on_use(self, settings):
        export = lock(NAME)(lambda: next(iter(_held()))._ttl_ms)
        assert export() == 7000
        settings.DISTCRON = {"LOCK_BACKEND": "memory", "LOCK_TTL_SECONDS": 8.0}
        assert export() == 8000

    def test_unknown_level_is_refused_when_it_is_used(self):
        guard = lock(NAME, level="iron")
        with pytest.raises(ConfigurationError, match=r"'iron'.*not defined"), guard:
            raise AssertionError("inside")

    def test_backend_without_mutual_exclusion_is_refused(self, settings):
        settings.DISTCRON = {"LOCK_BACKEND": "none"}
        with pytest.raises(ConfigurationError, match=r"LOCK_BACKEND.*'none'"), lock(NAME):
            raise AssertionError("inside")

    def test_unknown_busy_option_is_rejected(self):
        with pytest.raises(ValueError, match=r"busy.*'ignore'"):
            lock(NAME, busy="ignore")  # type: ignore[arg-type]

    def test_block_cannot_be_skipped(self):
        with pytest.raises(TypeError, match="busy='skip'"), lock(NAME, busy="skip"):
            raise AssertionError("inside")

    def test_async_and_generator_functions_are_rejected(self):
        async def coroutine() -> None: ...

        def generator():
            yield

        async def async_generator():
            yield

        for function in (coroutine, generator, async_generator):
            with pytest.raises(TypeError, match=rf"{function.__name__}.*async.*generator"):
                lock(NAME)(function)


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        (["/srv/shop/manage.py", "export", "--token", "s3cret"], "manage.py export"),
        (["manage.py", "--settings=x", "export"], "manage.py"),
        (["/usr/bin/gunicorn", "shop.wsgi", "--bind"], "gunicorn"),
        (["/usr/lib/python3/site-packages/celery/__main__.py", "worker"], "celery"),
        (["-c"], "-c"),
        ([""], "python"),
        ([], "python"),
        (["/opt/" + "x" * 99], "x" * 60),
    ],
)
def test_program_is_named_without_its_arguments(monkeypatch, settings, argv, expected):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NODE_NAME": "node-a"}
    monkeypatch.setattr(sys, "argv", argv)
    with lock(NAME), pytest.raises(LockNotAcquired) as caught, lock(NAME):
        raise AssertionError("two inside")
    assert caught.value.holder == f"node-a pid {os.getpid()} {expected}"
