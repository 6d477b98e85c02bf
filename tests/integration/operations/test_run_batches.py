"""A batch of retries or cancellations equals the single ones, in a fixed number of statements."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.core.exceptions import PermissionDenied
from django.db import connection

from distcron_app import job
from distcron_app.database.instants import database_now
from distcron_app.errors import RunMovedOn
from distcron_app.jobs import registry
from distcron_app.models import Attempt, AuditEntry, Run, RunOutput, Schedule
from distcron_app.operations.runs import cancel_each, cancel_run, retry_each, retry_run
from tests.factories import make_run, make_schedule, make_user
from tests.integration.set_based import count_statements, outcome_of, signals_of

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

WHO = {"reason": "Outage", "actor": "ana", "via": "cli"}
every_change = pytest.mark.parametrize(
    ("each", "single", "more"),
    [
        (retry_each, retry_run, {"behind": True}),
        (retry_each, retry_run, {"behind": False}),
        (cancel_each, cancel_run, {}),
    ],
    ids=["retry behind", "retry", "cancel"],
)


def make_mix(copies=1):
    """Return runs in every state, of which some share a schedule or a concurrency key."""
    runs = []
    for _copy in range(copies):
        first, second, third, deleted = (make_schedule() for _ in range(4))
        runs += [
            make_run(first, "cancelled"),
            make_run(first, "failed", attempt=1, error="boom"),
            make_run(first, "lost", attempt=2),
            make_run(second, "failed", attempt=1, concurrency_key="shared"),
            make_run(third, "failed", attempt=1, concurrency_key="shared"),
            make_run(third, "failed", job="gone"),
            make_run(deleted, "failed"),
            *(make_run(state=state) for state in ("queued", "claimed", "running", "succeeded")),
            make_run(state="running", cancel_requested_at=database_now()),
        ]
        Schedule.objects.filter(pk=deleted.pk).delete()
    return runs


@pytest.mark.tier("ci")
@every_change
@pytest.mark.parametrize("observe", [outcome_of, signals_of])
def test_batch_equals_single_changes(frozen_clock, each, single, more, observe):
    runs, together, alone = make_mix(), {}, {}
    options = {"user": make_user(), "idempotency_key": "click", **WHO, **more}

    def one_by_one():
        for run in runs:
            try:
                alone[run.pk] = single(run, **options)
            except Exception as error:
                alone[run.pk] = error

    assert observe(lambda: together.update(each(runs, **options))) == observe(one_by_one)
    assert repr(together) == repr(alone)


@pytest.mark.tier("ci")
@every_change
def test_statements_do_not_grow_with_a_mixed_batch(each, single, more):
    options = {"user": make_user(), "idempotency_key": "click", **WHO, **more}
    each(make_mix(), **options)  # caches the content type
    few, many = make_mix(), make_mix(copies=4)

    counts = [count_statements(lambda runs=runs: each(runs, **options)) for runs in (few, many)]

    assert counts[0] == counts[1] < 30


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("each", "state"), [(retry_each, "failed"), (cancel_each, "queued")])
def test_five_runs_take_as_many_statements_as_a_hundred(each, state):
    options = {"user": make_user(), "idempotency_key": "click", **WHO}
    schedules = [make_schedule() for _ in range(10)]
    runs = [make_run(schedules[n % 10], state, attempt=1) for n in range(106)]
    each(runs[:1], **options)  # caches the content type

    few = count_statements(lambda: each(runs[1:6], **options))

    assert count_statements(lambda: each(runs[6:], **options)) == few < 25
    assert not Run.objects.filter(state=state).exists()
    assert AuditEntry.objects.count() == 106


@pytest.mark.tier("ci")
def test_more_runs_than_one_batch_holds():
    run = make_run(state="queued")
    values = {name: getattr(run, name) for name in ("schedule", "job", "due_at", "state")}
    Run.objects.bulk_create([Run(**values) for _ in range(1_100)])
    runs = list(Run.objects.all())
    assert {each.outcome for each in cancel_each(runs, **WHO).values()} == {"cancelled"}
    assert list(retry_each(runs, idempotency_key="click", **WHO).values()) == runs


def test_retries_start_in_the_given_order_and_keep_their_attempts():
    first, second, third = (make_run(state="failed", attempt=1, error=e) for e in "abc")
    RunOutput.objects.create(run=second, output='a "line"')
    retry_each([third, first, second], **WHO)
    assert list(Run.objects.queued_due()) == [third, first, second]
    attempts = Attempt.objects.order_by("run_id").values_list("error", "output")
    assert list(attempts) == [("a", None), ("b", 'a "line"'), ("c", None)]


@pytest.fixture
def validated(monkeypatch):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    def validate(customer):
        if customer == "denied":
            raise PermissionDenied
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1" if customer == "known" else "SELECT 1; SELECT FROM WHERE")

    @job(name="tests.digest", validate=validate)
    def digest(customer: str) -> None:
        pass

    return lambda name: make_run(state="failed", job="tests.digest", arguments={"customer": name})


def test_a_validator_whose_query_fails_only_refuses_its_run(validated):
    results = retry_each([validated("known"), validated("other"), validated("known")], **WHO)
    assert [isinstance(each, Run) for each in results.values()] == [True, False, True]
    assert Run.objects.filter(state="queued").count() == 2


def test_a_denied_permission_is_raised(validated):
    with pytest.raises(PermissionDenied):
        retry_each([validated("denied")], **WHO)


def test_a_run_that_is_given_twice_is_retried_once():
    run = make_run(state="failed")
    assert retry_each([run, run], **WHO) == {run.pk: run}
    assert AuditEntry.objects.count() == 1


def test_a_pruned_run_has_moved_on():
    run = make_run(state="failed")
    Run.objects.all().delete()
    for each in (retry_each, cancel_each):
        error = each([run], **WHO)[run.pk]
        assert isinstance(error, RunMovedOn)
        assert "pruned" in str(error)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("each", "state"), [(retry_each, "failed"), (cancel_each, "queued")])
def test_racing_requests_with_one_key_act_once_and_agree(each, state):
    runs = [make_run(state=state, attempt=1) for _ in range(6)]
    barrier = threading.Barrier(2)

    def request(given):
        try:
            barrier.wait()
            return each(given, idempotency_key="click", **WHO)
        finally:
            connection.close()

    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(request, [runs, runs[::-1]])
    assert first == second
    assert AuditEntry.objects.count() == 6
