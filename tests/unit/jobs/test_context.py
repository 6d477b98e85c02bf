"""JobContext: cancellation, progress and ``current_context()``."""

import asyncio
import threading
from datetime import UTC, datetime, timedelta, timezone

import pytest

from distcron_app import JobContext, current_context
from distcron_app.errors import LeaseLost, RunStopped
from distcron_app.jobs.context import EarlierAttempt, use_context
from tests.clock import ManualClock
from tests.unit.jobs.contexts import make_context

EARLIER = EarlierAttempt(number=1, node="web-2", reason="node_died", progress_percent=40.0)


def test_idempotency_key_names_schedule_and_occurrence_in_utc():
    jakarta = timezone(timedelta(hours=7))
    context = make_context(scheduled_at=datetime(2026, 1, 31, 8, 0, tzinfo=jakarta))
    assert context.idempotency_key == "3:2026-01-31T01:00:00+00:00"


def test_idempotency_key_is_the_same_for_a_recovery():
    first = make_context(attempt=1)
    assert make_context(attempt=2, recovered_from=EARLIER).idempotency_key == first.idempotency_key


def test_naive_datetime_is_refused():
    with pytest.raises(ValueError, match="must be aware"):
        make_context(scheduled_at=datetime(2026, 1, 31, 1, 0))  # noqa: DTZ001


def test_unknown_context_attribute_cannot_be_set():
    with pytest.raises(AttributeError):
        make_context().fencing = 13


def test_check_passes_until_cancelled():
    context = make_context()
    context.check()
    assert context.cancelled is False


def test_check_raises_lease_lost_with_the_first_cause():
    context = make_context()
    context.cancel("the node was fenced")
    context.cancel("timeout")
    with pytest.raises(LeaseLost) as caught:
        context.check()
    assert (caught.value.label, caught.value.cause) == ("Run 7", "the node was fenced")


def test_wait_ends_at_once_when_another_thread_cancels():
    context = make_context()
    started = threading.Event()
    ended: list[BaseException] = []

    def sleeper() -> None:
        started.set()
        try:
            context.wait(600)
        except LeaseLost as error:
            ended.append(error)

    thread = threading.Thread(target=sleeper)
    thread.start()
    assert started.wait(60)
    context.cancel("operator")
    thread.join(60)
    assert [error.cause for error in ended] == ["operator"]


def test_wait_returns_when_the_time_is_over():
    assert make_context().wait(0) is None


def test_progress_passes_at_most_four_reports_a_second():
    clock, seen = ManualClock(), []
    context = make_context(clock=clock, on_progress=lambda percent, text: seen.append(percent))
    for step in range(40):
        context.progress(step)
        clock.seconds += 0.0625
    assert seen == [0.0, 4.0, 8.0, 12.0, 16.0, 20.0, 24.0, 28.0, 32.0, 36.0]


def test_progress_of_100_is_never_dropped_and_sent_once():
    seen = []
    context = make_context(clock=ManualClock(), on_progress=lambda *report: seen.append(report))
    context.progress(99, "almost")
    context.progress(100, "done")
    context.progress(100, "done")
    assert seen == [(99.0, "almost"), (100.0, "done")]


@pytest.mark.parametrize("percent", [-0.1, 100.1, float("nan"), float("inf")])
def test_progress_outside_0_to_100_is_refused(percent):
    with pytest.raises(ValueError, match="from 0 to 100"):
        make_context().progress(percent)


@pytest.mark.parametrize("percent", ["50", None, True])
def test_progress_that_is_not_a_number_is_refused(percent):
    with pytest.raises(TypeError, match="number from 0 to 100"):
        make_context().progress(percent)


@pytest.mark.parametrize(("message", "text"), [(0, "0"), (ValueError("a\nb"), "a b"), (None, "")])
def test_progress_message_may_be_any_object(message, text):
    seen = []
    make_context(on_progress=lambda *report: seen.append(report)).progress(5, message)
    assert seen == [(5.0, text)]


def test_progress_message_is_one_bounded_line():
    seen = []
    make_context(on_progress=lambda *report: seen.append(report)).progress(5, "a\nb " + "x" * 500)
    assert seen == [(5.0, "a b " + "x" * 196)]


def test_failing_progress_receiver_does_not_fail_the_job(caplog):
    def broken(percent: float, message: str) -> None:
        raise OSError("pipe closed")

    make_context(on_progress=broken).progress(5)
    assert "progress_failed run=7" in caplog.text


def test_a_signal_that_comes_while_progress_is_reported_stops_the_job():
    def interrupted(percent: float, message: str) -> None:
        raise RunStopped("Run 7", "its process received SIGTERM")

    with pytest.raises(RunStopped):
        make_context(on_progress=interrupted).progress(5)


def test_progress_is_throttled_across_threads():
    seen = []
    context = make_context(
        clock=ManualClock(), on_progress=lambda percent, text: seen.append(percent)
    )
    threads = [
        threading.Thread(target=lambda: [context.progress(n) for n in range(50)]) for _ in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(seen) == 1


def test_current_context_is_none_outside_a_job():
    assert current_context() is None


def test_current_context_is_found_inside_and_gone_after():
    context = make_context()
    with use_context(context):
        assert current_context() is context
    assert current_context() is None


def test_current_context_is_found_in_async_code():
    async def inner() -> JobContext | None:
        await asyncio.sleep(0)
        return await asyncio.create_task(asyncio.to_thread(current_context))

    context = make_context()
    with use_context(context):
        assert asyncio.run(inner()) is context


def test_threads_have_separate_contexts():
    both_inside = threading.Barrier(2)
    found: dict[int, int | None] = {}

    def work(run_id: int) -> None:
        with use_context(make_context(run_id=run_id)):
            both_inside.wait(60)
            current = current_context()
            found[run_id] = current.run_id if current else None

    threads = [threading.Thread(target=work, args=(n,)) for n in (1, 2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert found == {1: 1, 2: 2}


# Checkpoints and earlier attempts


def test_checkpoint_is_passed_on_unchanged():
    reported = []
    context = make_context(on_checkpoint=reported.append)
    data = {"pages": [1, 2]}
    context.checkpoint(data)
    data["pages"].append(3)
    context.checkpoint(("a", 1))
    assert reported == [{"pages": [1, 2]}, ["a", 1]]


@pytest.mark.parametrize("data", [{1, 2}, object(), float("nan"), {"at": datetime.now(UTC)}])
def test_a_checkpoint_that_is_not_json_is_refused(data):
    reported = []
    with pytest.raises(TypeError, match=r"Checkpoint of run 7: .*JSON"):
        make_context(on_checkpoint=reported.append).checkpoint(data)
    assert reported == []


def test_oversized_checkpoint_error_names_the_limit():
    reported = []
    context = make_context(on_checkpoint=reported.append)
    context.checkpoint("x" * 65_534)
    with pytest.raises(ValueError, match=r"run 7: 65537 bytes .* 65536\."):
        context.checkpoint("x" * 65_535)
    with pytest.raises(ValueError, match="65536"):
        context.checkpoint("é" * 40_000)
    assert len(reported) == 1


def test_checkpoint_with_a_lone_surrogate_is_accepted():
    reported = []
    make_context(on_checkpoint=reported.append).checkpoint("\ud800")
    assert reported == ["\ud800"]


def test_checkpoint_is_validated_without_a_node():
    make_context().checkpoint(1)
    with pytest.raises(TypeError):
        make_context().checkpoint({1})


def test_recovery_exposes_the_interrupted_attempt():
    context = make_context(attempt=2, recovered_from=EARLIER)
    assert context.is_recovery is True
    assert context.recovered_from.node == "web-2"
    assert make_context(attempt=2, last_checkpoint=3).is_recovery is False
