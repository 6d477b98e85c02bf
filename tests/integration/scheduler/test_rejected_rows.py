"""Batches with one row that the database rejects. A trigger stands for any permanent error."""

import io

import pytest
from django.db import connection

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.database.exact_json import unpack
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run, RunOutput, Schedule
from distcron_app.scheduler.contention import RETRY_SECONDS
from distcron_app.scheduler.housekeeping import replanning
from distcron_app.scheduler.logging.console import JsonConsole
from distcron_app.scheduler.session import NodeSession
from distcron_app.workers.attempts.runner import Outcome
from distcron_app.workers.events import Checkpointed, Printed, Progressed
from tests.clock import OffsetClock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.every_database]

TRIGGERS = {
    "sqlite": "WHEN {when} BEGIN SELECT RAISE(ABORT, 'not this row'); END",
    "mysql": "IF {when} THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'not this row'; END IF",
    "postgresql": "WHEN ({when}) EXECUTE FUNCTION pg_temp.reject()",
}
FUNCTION = """CREATE OR REPLACE FUNCTION pg_temp.reject() RETURNS trigger LANGUAGE plpgsql
AS $$ BEGIN RAISE 'not this row'; END $$"""


@pytest.fixture
def reject():
    """Return a function that makes the database reject some writes, until ``.lift()``."""
    created = []

    def create(event, table, when):
        name = f"reject_{len(created)}"
        action = TRIGGERS[connection.vendor].format(when=when)
        with connection.cursor() as cursor:
            if connection.vendor == "postgresql":
                cursor.execute(FUNCTION)
            cursor.execute(f"CREATE TRIGGER {name} BEFORE {event} ON {table} FOR EACH ROW {action}")
        created.append(f"{name} ON {table}" if connection.vendor == "postgresql" else name)

    def lift():
        with connection.cursor() as cursor:
            while created:
                cursor.execute(f"DROP TRIGGER {created.pop()}")

    create.lift = lift
    yield create
    lift()


class Jobs:
    """A session with five running jobs."""

    def __init__(self, *, is_celery=False):
        node, self.clock = make_node(), OffsetClock()
        self.runs = [make_run(state="running", attempt=1, node_id=node.pk) for _ in range(5)]
        self.bad = self.runs[2]
        self.session = NodeSession(
            config=Config(),
            clock=self.clock,
            log=JsonConsole(io.StringIO()),
            executor=None,
            is_celery=is_celery,
        )
        tokens = [run.owner_token for run in self.runs]
        self.session.add(lifecycle.committed_claims(tokens, node.pk))

    def finish(self, **fields):
        self.session.outcomes.add(
            [
                Outcome(
                    run.pk, run.fencing_token, "succeeded", **(fields if run == self.bad else {})
                )
                for run in self.runs
            ]
        )
        self.session.flush(force=True)
        self.bad.refresh_from_db()


def states():
    return list(Run.objects.order_by("pk").values_list("state", flat=True))


@pytest.mark.parametrize("is_celery", [False, True])
def test_an_outcome_with_rejected_text_is_stored_escaped(reject, is_celery):
    jobs = Jobs(is_celery=is_celery)
    reject("INSERT", "distcron_runoutput", "NEW.output = 'café'")
    jobs.finish(output="café", result={"é": ["é", 1]})
    assert states() == ["succeeded"] * 5
    assert jobs.bad.result == {"\\xe9": ["\\xe9", 1]}
    text, note = RunOutput.objects.get().output.splitlines()
    assert (text, "not this row" in note) == ("caf\\xe9", True)
    assert not jobs.session.runs


def test_an_outcome_is_stored_without_a_result_that_stays_rejected(reject):
    jobs = Jobs()
    reject("UPDATE", "distcron_run", "NEW.result IS NOT NULL")
    jobs.finish(result=[1])
    assert states() == ["succeeded"] * 5
    assert (jobs.bad.result, "not this row" in jobs.bad.error) == (None, True)


def test_a_run_whose_outcome_cannot_be_stored_fails_with_the_cause(reject):
    jobs = Jobs()
    reject("UPDATE", "distcron_run", f"NEW.id = {jobs.bad.pk} AND NEW.state = 'succeeded'")
    jobs.finish()
    assert states() == ["succeeded", "succeeded", "failed", "succeeded", "succeeded"]
    assert (jobs.bad.reason, "not this row" in jobs.bad.error) == ("rejected", True)
    assert not jobs.session.runs


def test_an_outcome_waits_whole_while_its_row_accepts_no_write(reject):
    jobs = Jobs()
    reject("UPDATE", "distcron_run", f"NEW.id = {jobs.bad.pk}")
    jobs.finish(result="é")
    assert states() == ["succeeded", "succeeded", "running", "succeeded", "succeeded"]
    reject.lift()
    jobs.clock.ahead += RETRY_SECONDS
    jobs.session.flush(force=True)
    assert Run.objects.values_list("state", "result").get(pk=jobs.bad.pk) == ("succeeded", "é")


def test_rejected_progress_is_escaped_and_a_checkpoint_stays_exact(reject):
    jobs = Jobs()
    reject("INSERT", "distcron_runoutput", "NEW.output = 'é'")
    reject("UPDATE", "distcron_run", "NEW.progress_message = 'é'")
    text = "NEW.checkpoint::text" if connection.vendor == "postgresql" else "NEW.checkpoint"
    reject("UPDATE", "distcron_run", f"{text} NOT LIKE '%distcron:json%'")
    for run in jobs.runs:
        value = "é" if run == jobs.bad else "ok"
        jobs.session.progress.add(Progressed(run_id=run.pk, percent=5, message=value))
        jobs.session.progress.add(Printed(run_id=run.pk, text=value))
    jobs.session.progress.add(Checkpointed(run_id=jobs.bad.pk, data={"at": "é"}))
    jobs.session.flush()
    stored = ["ok", "ok", "\\xe9", "ok", "ok"]
    assert [run.progress_message for run in Run.objects.order_by("pk")] == stored
    assert [row.output for row in RunOutput.objects.order_by("pk")] == stored
    assert unpack(Run.objects.get(pk=jobs.bad.pk).checkpoint) == {"at": "é"}


def test_a_schedule_whose_claim_is_rejected_is_invalid_for_a_while(reject):
    member = Member(MemoryLockBackend())
    bad = [due_schedule(ago=1) for _ in range(3)][1]
    reject("INSERT", "distcron_run", f"NEW.schedule_id = {bad.pk}")
    tick = member.tick()
    assert (len(tick.claimed.runs), tick.invalid) == (2, (bad.key,))
    assert "not this row" in Schedule.objects.get(state="invalid").state_reason
    reactivator = replanning.Reactivator(CONFIG, member.clock)
    assert reactivator.reactivate() == ()
    member.clock.ahead += replanning.REJECTED_SECONDS
    assert reactivator.reactivate() == (bad.key,)


def test_a_queued_run_whose_claim_is_rejected_fails(reject):
    member = Member(MemoryLockBackend())
    bad = [lifecycle.queue_manual(make_schedule(), by="test") for _ in range(3)][1]
    reject("UPDATE", "distcron_run", f"NEW.id = {bad.pk} AND NEW.state = 'claimed'")
    member.dispatcher.claim_queued(member.row.pk, 10)
    assert states() == ["claimed", "failed", "claimed"]


def test_a_run_that_cannot_be_recovered_fails_and_the_others_are_recovered(reject):
    node = make_node(state="dead")
    bad = [make_run(state="running", attempt=1, node_id=node.pk) for _ in range(3)][1]
    reject("UPDATE", "distcron_run", f"NEW.id = {bad.pk} AND NEW.state = 'lost'")
    assert len(lifecycle.recover().lost) == 2
    assert states() == ["lost", "failed", "lost"]


def test_a_rejected_plan_does_not_stop_the_planning_of_others(reject):
    bad, *_others = [make_schedule() for _ in range(3)]
    Schedule.objects.update(next_run_at=None)
    reject("UPDATE", "distcron_schedule", f"NEW.id = {bad.pk} AND NEW.next_run_at IS NOT NULL")
    assert replanning.plan_unplanned() == (bad.key,)
    assert Schedule.objects.exclude(next_run_at=None).count() == 2
