"""Selecting by filter, and working through a selection in steps."""

from datetime import timedelta
from typing import Any
from urllib.parse import urlencode

import pytest
from django.db import connection
from django.http import QueryDict

from distcron_app import job
from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations import actions, batches, pauses, selections
from distcron_app.operations.batches import Batch
from distcron_app.operations.edits import delete_schedules
from distcron_app.queries.history.run_search import RunSearch
from distcron_app.queries.scheduling.schedules import schedules_matching
from distcron_app.queries.selections import count_pause_reasons
from tests.factories import make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

BY = {"actor": "ops", "via": "cli", "reason": "outage", "user": None}


def pause(schedule: Schedule, reason: str) -> None:
    pauses.pause([schedule], **BY | {"reason": reason})


def keys(**filters: str) -> list[str]:
    return sorted(schedules_matching(**filters).values_list("key", flat=True))


@pytest.fixture
def slow_database(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Advance the batches' clock by 100 ms for each statement."""

    class SlowClock(Clock):
        seconds = 0.0

        def monotonic(self) -> float:
            return SlowClock.seconds

    def round_trip(execute: Any, *args: Any) -> Any:
        SlowClock.seconds += 0.1
        return execute(*args)

    monkeypatch.setattr(batches, "Clock", SlowClock)
    with connection.execute_wrapper(round_trip):
        yield SlowClock()


@pytest.mark.every_database
def test_the_key_prefix_is_literal_and_case_sensitive() -> None:
    for key in ("a_b-1", "axb-2", "A_B-3", "xa_b-4"):
        make_past_run(make_schedule(key))
    assert keys(key_prefix="a_b") == ["a_b-1"]
    assert keys(key_prefix="%") == keys(key_prefix="a_b-1 ") == keys(key_prefix="á") == []
    runs = RunSearch(of_schedules=schedules_matching(key_prefix="A_")).page().rows
    assert [run.schedule.key for run in runs] == ["A_B-3"]


@pytest.mark.every_database
def test_the_pause_reason_is_matched_exactly() -> None:
    reasons = ["outage", "Outage", "outagé", "outage 2", "100% \\ 🔥", "outage"]
    for number, reason in enumerate(reasons):
        pause(make_schedule(f"s{number}"), reason)
    Schedule.objects.filter(pk=make_schedule().pk).mark_invalid("outage")
    assert keys(pause_reason="outage") == ["s0", "s5"]
    assert keys(pause_reason="100% \\ 🔥") == ["s4"]
    assert keys(pause_reason="%") == []
    counts = count_pause_reasons(list(Schedule.objects.values_list("pk", flat=True)))
    assert counts == [("outage", 2), *((reason, 1) for reason in reasons[1:5])]


@pytest.mark.parametrize("reason", ["outage", ""])
def test_resume_leaves_a_pause_that_changed_after_the_count(reason: str) -> None:
    kept, changed = make_schedule("kept"), make_schedule("changed")
    pauses.pause([kept, changed], **BY)
    batch = selections.select_schedules(schedules_matching(pause_reason=reason), reason)
    since = {} if reason else {"state_at": database_now() + timedelta(seconds=1)}
    Schedule.objects.filter(pk=changed.pk).update(state_reason="on holiday", **since)
    while batch.ids:
        selections.change(actions.RESUME, batch, BY)
    assert keys(state="paused") == ["changed"]
    assert (batch.changed, batch.unchanged, [*batch.skipped.values()]) == (1, 0, [1])


def test_runs_that_cannot_be_retried_are_counted_and_do_not_stop_the_others() -> None:
    user, own, deleted = make_user("run_schedule"), make_schedule(), make_schedule()
    for values in ({"job": "gone"}, {"job": "gone"}, {"arguments": {"unknown": 1}}):
        make_past_run(own, "failed", **values)
    make_past_run(own, "failed", job="tests.call_api", arguments={"api_key": "x"})
    make_past_run(deleted, "failed")
    pruned, good = make_past_run(own, "failed"), make_past_run(own, "lost")
    make_past_run(own)
    batch = selections.select_runs(actions.RETRY_RUN, Run.objects.all())
    delete_schedules([deleted], **BY)
    pruned.delete()
    while batch.ids:
        selections.change(actions.RETRY_RUN, batch, BY | {"user": user})
    assert (batch.total, batch.changed, sorted(batch.skipped.values())) == (7, 1, [1, 1, 1, 1, 2])
    assert list(Run.objects.filter(state="queued")) == [good]
    assert AuditEntry.objects.get(verb="run_again").user_id == user.pk


def test_a_validator_that_crashes_only_skips_its_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    @job(name="tests.digest", validate=lambda customer: {1: "known"}[customer])
    def digest(customer: int) -> None:
        pass

    for customer in (2, 1):
        make_past_run(
            make_schedule(), "failed", job="tests.digest", arguments={"customer": customer}
        )
    batch = selections.select_runs(actions.RETRY_RUN, Run.objects.all())
    while batch.ids:
        selections.change(actions.RETRY_RUN, batch, BY)
    assert (batch.changed, batch.skipped) == (1, {"Unexpected KeyError; see the log.": 1})


def test_a_run_that_failed_again_after_the_count_is_not_retried() -> None:
    run = make_past_run(make_schedule(), "failed")
    first, second = (selections.select_runs(actions.RETRY_RUN, Run.objects.all()) for _ in "12")
    selections.change(actions.RETRY_RUN, first, BY)
    Run.objects.filter(pk=run.pk).update(state="failed", finished_at=database_now())
    selections.change(actions.RETRY_RUN, second, BY)
    assert (first.changed, second.changed, Run.objects.get().state) == (1, 0, "failed")


def test_the_newest_runs_are_selected_up_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(selections, "MAX_RUNS", 2)
    ids = [make_past_run(make_schedule(), "failed").pk for _number in range(3)]
    assert selections.select_runs(actions.RETRY_RUN, Run.objects.all()).ids == ids[1:]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ["RETRY_RUN", "CANCEL_RUN", "PAUSE", "RESUME", "DELETE"])
def test_a_request_is_short_on_a_slow_database(name: str, slow_database: Clock) -> None:
    action, user = getattr(actions, name), make_user(is_superuser=True)
    schedules = [make_schedule() for _number in range(40)]
    if name.endswith("RUN"):
        for schedule in schedules:
            make_past_run(schedule, "failed" if name == "RETRY_RUN" else "queued")
        batch = selections.select_runs(action, Run.objects.all())
    else:
        if name == "RESUME":
            pauses.pause(schedules, **BY)
        batch = selections.select_schedules(Schedule.objects.all())
    while batch.ids:
        started = slow_database.monotonic()
        selections.change(action, batch, BY | {"user": user, "idempotency_key": "12345678"})
        assert slow_database.monotonic() - started < 15
        batch = Batch.from_form(batch.form_fields())
    assert batch.changed == 40


@pytest.mark.parametrize(("per_row", "size"), [(0, 500), (1, 3)])
def test_steps_adapt_to_the_cost_of_a_row(per_row: int, size: int, slow_database: Clock) -> None:
    batch = Batch(ids=[make_schedule().pk for _number in range(40)])

    def step(rows: list[Schedule]) -> None:
        type(slow_database).seconds += 0.1 + 0.9 * per_row * len(rows)
        batch.changed += len(rows)

    batch.process(Schedule.objects.all(), step, is_set_based=True)
    assert (batch.step_size, bool(batch.ids)) == (size, bool(per_row))


def test_the_largest_selection_fits_in_one_form() -> None:
    batch = Batch(ids=list(range(10**12, 10**12 + selections.MAX_RUNS)), latest=database_now())
    body = urlencode(batch.form_fields())
    assert len(body) < 1024 * 1024
    assert Batch.from_form(QueryDict(body)) == batch


def test_a_damaged_form_selects_nothing() -> None:
    fields = Batch(ids=[1, 2], pause_reason="outage").form_fields()
    assert Batch.from_form(fields | {"progress": fields["progress"][1:]}).ids == []
