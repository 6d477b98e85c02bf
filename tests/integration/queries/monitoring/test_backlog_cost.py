"""With ten times the backlog, a run takes no more statements, and reads hardly more rows."""

from dataclasses import replace
from datetime import timedelta
from itertools import cycle, product
from typing import NamedTuple

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext

from benchmarks.rows import analyze, copy_rows, execute
from distcron_app import lifecycle, schedules
from distcron_app.database.instants import database_now
from distcron_app.errors import ScheduleBusy
from distcron_app.lifecycle import Finished
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import ChainLink, Run
from distcron_app.operations.runs import cancel_run
from distcron_app.views.cache import clear_caches
from tests.factories import make_run, make_schedule, make_user
from tests.integration.queries.sample_history import counting_reads
from tests.integration.scheduler.members import CONFIG, Member
from tests.sizes import size

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.tier("ci"),
]

BACKLOG = 300
SLACK_ROWS = 300
SLOTS = 8
POLICIES = {
    "allow": {"overlap": "allow"},
    "max_active": {"overlap": "allow", "max_active": 4},
    "default": {},
    "key": {"concurrency_key": "uploads"},
}
ORIGINS = {
    "manual": {"trigger": "manual", "reason": "overlap"},
    "retried": {"trigger": "timetable", "reason": "again", "attempt": 1},
    "chained": {"trigger": "chain", "reason": "overlap"},
}


class Cost(NamedTuple):
    statements: int
    rows: int


class Backlog:
    """A schedule with waiting runs, and what users and a node do meanwhile."""

    def __init__(self, policy, origin):
        self.schedule = make_schedule("uploads", kind="manual", cron="", **policy)
        # With a limit, its claim would pass over the index entries of a bulk retry.
        self.other = make_schedule("other", overlap="allow")
        follower = make_schedule("follower", overlap="allow")
        ChainLink.objects.create(schedule=self.schedule, follower=follower, event="succeeded")
        values = {"due_at": database_now() - timedelta(seconds=5), "scheduled_at": None}
        key = self.schedule.scope()
        self.first = make_run(self.schedule, "queued", concurrency_key=key, **values, **origin)
        self.client = Client()
        self.client.force_login(make_user(is_superuser=True))
        # The search behind runs that wait for their key is made once per poll interval.
        self.member = Member(MemoryLockBackend(), replace(CONFIG, poll_seconds=3600))
        self.claimed = []

    def extend(self, length):
        count = Run.objects.filter(state="queued").count()
        copy_rows(Run.objects.filter(pk=self.first.pk), range(count, length), {})

    def queue(self):
        schedules.run_now("uploads", queue_if_busy=True)

    def refuse(self):
        with pytest.raises(ScheduleBusy):
            schedules.run_now("uploads")

    def cancel(self):
        cancel_run(self.first, reason="Not needed", actor="siti", via="code")

    def execute(self):
        """Claim and finish a batch, which includes the run of another schedule."""
        other = lifecycle.queue_manual(self.other, by="siti")
        runs = self._claim()
        assert len(runs) == 1 + min(SLOTS - 1, self.schedule.active_limit or SLOTS)
        assert other.pk in [run.run_id for run in runs]
        lifecycle.start(runs, self.member.row.pk)
        # With its slots taken, or at its limit.
        self._claim()
        self.member.dispatcher.may_have_work()
        now = database_now()
        lifecycle.finish(
            [
                Finished(run.run_id, run.fencing_token, run.owner_token, "succeeded", now)
                for run in runs
            ]
        )

    def show(self):
        clear_caches()
        assert self.client.get(self.schedule.get_absolute_url()).status_code == 200

    def _claim(self):
        runs = self.member.dispatcher.claim_queued(self.member.row.pk, SLOTS).runs
        self.claimed += [run.run_id for run in runs]
        return runs

    def cost(self, action):
        """Return the statements and rows of an action, once the node knows of the backlog."""
        # On MySQL, a node first walks along a backlog that has a key, by one page in each poll.
        is_walked = connection.vendor == "mysql" and self.first.concurrency_key
        for _ in range(3 if is_walked else 2):
            with counting_reads() as count, CaptureQueriesContext(connection) as statements:
                if connection.vendor == "postgresql":
                    # It would rather scan so small a table than look up a page of ids. A scan of
                    # a whole index is still counted.
                    execute("SET LOCAL enable_seqscan = off; SET LOCAL random_page_cost = 1")
                before = count()
                action()
                rows = count() - before
            self.member.leases.release_runs(self.claimed)
        return Cost(len(statements), rows)


def growth(backlog, actions, *, prepare):
    """Return the costs with both backlogs, for each action that costs more with the longer one."""
    costs = {action.__name__: [] for action in actions}
    if connection.vendor == "mysql":
        # Until InnoDB has purged the rows that earlier tests deleted, ANALYZE samples their pages.
        execute("ALTER TABLE distcron_run FORCE")
    for length in (BACKLOG, 10 * BACKLOG):
        backlog.extend(length)
        prepare()
        for action in actions:
            costs[action.__name__].append(backlog.cost(action))
    return {
        name: (short, long)
        for name, (short, long) in costs.items()
        if long.statements > short.statements or long.rows > 1.5 * short.rows + SLACK_ROWS
    }


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("policy", "origin"),
    size(list(zip(POLICIES, cycle(ORIGINS))), full=list(product(POLICIES, ORIGINS))),
)
def test_the_cost_of_a_run_does_not_grow_with_the_backlog(policy, origin, settings):
    # On a slow machine, the runs would become overdue, and the page would then read them all.
    settings.DISTCRON = {**getattr(settings, "DISTCRON", {}), "MISFIRE_GRACE_SECONDS": 3600}
    backlog = Backlog(POLICIES[policy], ORIGINS[origin])
    actions = (backlog.queue, backlog.refuse, backlog.cancel, backlog.execute, backlog.show)
    grown = growth(backlog, actions, prepare=analyze)
    if connection.vendor == "sqlite" and "show" in grown:
        # Without statistics, its check for blocked schedules passes over an index of queued runs.
        short, long = grown.pop("show")
        assert long.statements == short.statements
    assert not grown


@pytest.mark.databases("postgresql")
@pytest.mark.parametrize("policy", POLICIES)
def test_nor_if_the_statistics_say_that_no_run_is_open(policy):
    """In a large table, a backlog is too small a change for PostgreSQL to analyze it."""
    backlog = Backlog(POLICIES[policy], ORIGINS["manual"])
    first = Run.objects.filter(pk=backlog.first.pk)
    copy_rows(first, range(30 * BACKLOG), {"state": "'succeeded'", "finished_at": "r.due_at"})
    first.update(state="cancelled")
    analyze()
    first.update(state="queued")
    actions = (backlog.queue, backlog.refuse, backlog.cancel, backlog.execute)
    assert not growth(backlog, actions, prepare=lambda: None)
