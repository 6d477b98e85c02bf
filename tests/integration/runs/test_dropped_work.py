"""Work that a pause, a catch-up or a backfill drops is announced beforehand and marked after."""

import pytest
from celery import Celery, _state
from django.urls import reverse

from distcron_app import cron, job, lifecycle, once, schedules
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.run_explanations.states import explain_run
from distcron_app.queries.scheduling.dropped_work import (
    count_dropped_one_offs,
    followers_that_may_skip,
)
from distcron_app.schedules import Entry
from distcron_app.testing import run_due, run_until
from tests.factories import make_node
from tests.integration.lifecycle.fixtures import decide, report
from tests.integration.runs.public_jobs import DAY, HOUR, MINUTE, NINE, SECOND, link, recording
from tests.integration.schedulerctl import ctl

FIVE_MINUTES = cron("*/5 * * * *", timezone="UTC")
THREE_DAYS = ("--from", "2024-01-01", "--to", "2024-01-03")
QUEUE_ALL = 'overlap="queue_all"'


def configure(settings, **values):
    settings.DISTCRON = settings.DISTCRON | values


def skips():
    """Return whether each run that was skipped as overlapping is marked, oldest first."""
    marked = Run.objects.skipped_while_catching_up()
    return [run in marked for run in Run.objects.filter(state="skipped", reason="overlap")[::-1]]


@pytest.mark.every_database
class TestMarks:
    """Children wait in a queue that only a Celery worker would serve, so they stay active."""

    @pytest.fixture
    def node(self):
        return make_node(lease_seconds=10 * DAY.total_seconds())

    @pytest.fixture
    def short_queue(self, monkeypatch):
        monkeypatch.setattr("distcron_app.lifecycle.policies.overlap.DEFAULT_MAX_QUEUED", 1)

    def start(self, node, key):
        queued = Run.objects.filter(schedule__key=key, state="queued").order_by("pk").first()
        if queued is None:
            claimed = lifecycle.claim([decide(schedules.get(key))], node.pk)
        else:
            claimed = lifecycle.claim_queued({queued.pk: f"{queued.pk:032}"}, node.pk)
        lifecycle.start(claimed.runs, node.pk)
        return claimed.runs[0]

    def execute(self, node, key):
        lifecycle.finish([report(self.start(node, key))])

    def chain(self, when=FIVE_MINUTES, **options):
        recording("load", when)
        recording("report", None, **(options or {"max_queued": 0}))
        link("load", "report")

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("overlap", ["queue_one", "replace"])
    def test_children_of_a_backfill(self, clock, node, overlap):
        self.chain(cron("0 9 * * *", timezone="UTC"), overlap=overlap)
        ctl("backfill", "load", *THREE_DAYS, "--yes")
        clock.move_to(SECOND / 2)
        for _ in range(3):
            self.execute(node, "load")
        assert set(skips()) == {True}
        assert QUEUE_ALL in explain_run(Run.objects.filter(state="skipped")[0], NINE).advice

    def test_children_of_parents_that_finish_together(self, clock, node):
        self.chain(cron("0 9 * * *", timezone="UTC"))
        schedules.update("load", overlap="allow")
        ctl("backfill", "load", *THREE_DAYS, "--overlap", "side_by_side", "--yes")
        clock.move_to(SECOND / 2)
        lifecycle.finish([report(self.start(node, "load")) for _ in range(3)])
        assert skips() == [True, True]

    def test_grandchildren_of_parents_that_catch_up(self, clock, node):
        self.chain()
        recording("mail", None, max_queued=0)
        link("report", "mail")
        clock.move_to(NINE + 5 * MINUTE)
        for _ in range(2):
            self.execute(node, "load")
            self.execute(node, "report")
        assert skips() == [True]

    def test_not_a_child_that_is_slower_than_its_parents_period(self, clock, node):
        self.chain()
        for at in (NINE, NINE + 5 * MINUTE):
            clock.move_to(at)
            self.execute(node, "load")
        assert skips() == [False]

    def test_not_a_child_of_two_parents_that_are_due_together(self, clock, node):
        self.chain()
        recording("other", FIVE_MINUTES)
        link("other", "report")
        clock.move_to(NINE + SECOND)
        self.execute(node, "load")
        self.execute(node, "other")
        assert skips() == [False]

    @pytest.mark.usefixtures("short_queue")
    @pytest.mark.parametrize("overlap", ["skip", "queue_all"])
    @pytest.mark.parametrize("cause", ["backfill", "manual", "catch-up"])
    def test_a_burst_of_parents_may_exceed_the_queue_limit(self, clock, node, overlap, cause):
        self.chain(cron("0 9 * * *", timezone="UTC"), overlap=overlap, max_queued=1)
        schedules.update("load", misfire="run_all")
        if cause == "backfill":
            ctl("backfill", "load", *THREE_DAYS, "--yes")
        elif cause == "manual":
            for _ in range(3):
                ctl("run", "load", "--behind")
        clock.move_to(NINE + 2 * DAY if cause == "catch-up" else SECOND / 2)
        for _ in range(3):
            self.execute(node, "load")
        states = Run.objects.filter(schedule__key="report").values_list("state", flat=True)
        assert list(states) == ["queued"] * 3

    @pytest.mark.usefixtures("short_queue")
    def test_a_follower_that_is_always_too_slow_does_not_pile_up(self, clock, node):
        self.chain(max_queued=2)
        for index in range(5):
            clock.move_to(NINE + 5 * index * MINUTE)
            self.execute(node, "load")
        assert skips() == [False, False]

    @pytest.mark.usefixtures("short_queue")
    def test_each_parent_has_its_own_share_of_the_queue(self, clock, node):
        self.chain(max_queued=1)
        for key in "abc":
            recording(key, FIVE_MINUTES)
            link(key, "report")
        for _ in range(3):
            ctl("run", "load", "--behind")
            self.execute(node, "load")
        clock.move_to(NINE + SECOND)
        for key in ("a", "b", "c", "load"):
            self.execute(node, key)
        assert Run.objects.filter(schedule__key="report", state="queued").count() == 7

    def test_a_follower_is_blocked_only_while_its_queue_stands_still(self, clock, node):
        self.chain(None, overlap="skip")
        for _ in range(7):
            ctl("run", "load", "--behind")
            self.execute(node, "load")
        first = self.start(node, "report")
        clock.move_to(MINUTE)
        assert ctl("status", "--json").data["checks"]["blocked"] == 1
        lifecycle.finish([report(first)])
        clock.move_to(SECOND)
        self.start(node, "report")
        clock.move_to(MINUTE)
        assert ctl("status", "--json").data["checks"]["blocked"] == 0
        clock.move_to(10 * MINUTE)
        assert ctl("status", "--json").data["checks"]["blocked"] == 1

    @pytest.mark.parametrize(
        ("earlier", "state", "minutes", "blocked"),
        [
            ([0], "succeeded", 3, 0),
            ([], "succeeded", 5, 0),
            ([2, 2, 2], "failed", 2, 0),
            ([15], "failed", 15, 0),
            ([15], "failed", 60, 1),
            ([600], "succeeded", 630, 0),
            ([600], "succeeded", 720, 1),
        ],
    )
    def test_a_followers_run_may_be_longer_than_its_last(
        self, clock, node, earlier, state, minutes, blocked
    ):
        Node.objects.update(expires_at=node.expires_at + 2 * DAY)
        self.chain(None, overlap="skip")
        for _ in range(10):
            ctl("run", "load", "--behind")
            self.execute(node, "load")
        clock.move_to(SECOND)
        for duration in earlier:
            run = self.start(node, "report")
            clock.move_to(duration * MINUTE + SECOND)
            lifecycle.finish([report(run, state)])
        self.start(node, "report")
        clock.move_to(minutes * MINUTE)
        assert ctl("status", "--json").data["checks"]["blocked"] == blocked

    def test_retries_do_not_move_a_followers_queue(self, clock, node):
        Node.objects.update(expires_at=node.expires_at + DAY)
        self.chain(None, overlap="skip", max_attempts=5)
        for _ in range(10):
            ctl("run", "load", "--behind")
            self.execute(node, "load")
        clock.move_to(SECOND)
        run = self.start(node, "report")
        lifecycle.finish(
            [report(run, "failed", failure=lifecycle.Failure(exceptions=("OSError",)))]
        )
        clock.move_to(HOUR)
        assert self.start(node, "report").run_id == run.run_id
        assert ctl("status", "--json").data["checks"]["blocked"] == 1

    def test_not_an_ordinary_job(self, clock, node):
        recording("load", FIVE_MINUTES)
        clock.move_to(NINE + 5 * MINUTE)
        self.start(node, "load")
        lifecycle.claim([decide(schedules.get("load"))], node.pk)
        assert skips() == [False]

    def test_runs_of_a_celery_queue(self, clock, node, settings):
        configure(settings, CELERY_QUEUES=["default"])
        recording("load", FIVE_MINUTES)
        clock.move_to(NINE + 5 * MINUTE)
        for _ in range(2):
            lifecycle.claim([decide(schedules.get("load"))], node.pk)
        assert skips() == [True]


@pytest.fixture
def task_schedule(monkeypatch, settings):
    app = Celery(broker="memory://", backend="cache+memory://", set_as_current=False, fixups=[])
    monkeypatch.setattr(_state._tls, "current_app", app)

    @app.task(name="shop.total", shared=False)
    def total():
        pass

    app.conf.task_default_queue = "unread"
    configure(settings, CELERY_TASKS=["shop.total"], TRIGGER_INTERVAL_SECONDS=900)
    schedules.create_or_update("total", CELERY_TASK, FIVE_MINUTES, arguments={"task": "shop.total"})
    with app:
        yield


@pytest.mark.usefixtures("task_schedule")
def test_tasks_are_marked_only_if_they_were_due_when_the_active_one_began():
    run_due(NINE + 10 * MINUTE)
    run_due(NINE + 15 * MINUTE)
    assert skips() == [True, True, False]


class TestBeforehand:
    @pytest.fixture
    def chain(self):
        recording("load")
        recording("report", None, overlap="queue_all")
        recording("mail", None, overlap="queue_one")
        link("load", "report")
        link("report", "mail")

    @pytest.mark.parametrize(
        ("options", "most"),
        [
            ({"max_queued": 0}, 1),
            ({"overlap": "queue_one"}, 2),
            ({"max_queued": 5}, 6),
            ({"overlap": "allow", "max_active": 3, "max_queued": 0}, 3),
            ({"overlap": "replace"}, 1),
        ],
    )
    def test_a_follower_is_named_if_its_policy_cannot_take_all_runs(self, options, most):
        recording("load")
        recording("report", None, **options)
        link("load", "report")
        ids = [schedules.get("load").pk]
        assert followers_that_may_skip(ids, most) == []
        assert followers_that_may_skip(ids, most + 1) == ["report"]

    @pytest.mark.usefixtures("chain")
    def test_the_backfill_command_warns(self):
        answer = ctl("backfill", "load", *THREE_DAYS, "--dry-run", "--json")
        assert answer.data["plan"]["may_skip"] == ["mail"]
        assert "busy: mail." in answer.error
        schedules.update("mail", overlap="skip")
        assert "busy" not in ctl("backfill", "load", *THREE_DAYS, "--dry-run").error

    @pytest.mark.usefixtures("chain")
    def test_the_backfill_pages_warn(self, admin_client):
        pk = schedules.get("load").pk
        period = {"first_at": "2024-01-01", "last_at": "2024-01-03", "repeat": "none"}
        data = period | {"overlap": "one_by_one", "idempotency_key": "a" * 32}
        dashboard = admin_client.post(reverse("distcron:backfill_schedule", args=[pk]), data)
        admin = admin_client.post(
            reverse("admin:distcron_schedule_act", args=["backfill"]),
            data | {"ids": pk, "confirm": "yes"},
        )
        for page in (dashboard, admin):
            assert "busy: mail." in page.text


class TestResume:
    def pause_one_offs(self, **options):
        job(name="remind")(lambda: None)
        for key, delay in (("past", MINUTE), ("future", 2 * DAY)):
            schedules.run_once("remind", delay, key=key, **options)
        recording("daily")
        ctl("pause", "--all", "--reason", "outage", "--yes")
        run_due(DAY)
        return list(Schedule.objects.values_list("pk", flat=True))

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("missed", ["", "from_now", "misfire", "latest"])
    @pytest.mark.parametrize(
        "options",
        [
            {},
            {"on_resume": "misfire"},
            {"on_resume": "misfire", "misfire": "skip"},
            {"misfire": "skip", "misfire_grace_seconds": 86_400},
            {"start_deadline_seconds": 60},
            {"catchup_window_seconds": 3600},
        ],
    )
    def test_the_count_is_that_of_the_one_offs_that_never_run(self, options, missed):
        count = count_dropped_one_offs(self.pause_one_offs(**options), missed)
        flag = {"from_now": "skip", "misfire": "policy"}.get(missed, missed)
        ctl("resume", "--all", "--yes", *(["--missed", flag] if flag else []))
        run_due()
        assert count == 1 - Run.objects.filter(job="remind", state="succeeded").count()

    def test_start_jitter_postpones_the_deadline(self):
        ids = self.pause_one_offs(start_deadline_seconds=3600, misfire_grace_seconds=86_400)
        assert count_dropped_one_offs(ids, "misfire") == 1
        Schedule.objects.update(spread_seconds=86_400, spread_key="k97")  # almost a day
        assert count_dropped_one_offs(ids, "misfire") == 0

    def test_the_advice_after_an_unconfirmed_resume_still_works(self):
        self.pause_one_offs()
        assert "--missed latest" in ctl("resume", "past", "--dry-run").error
        assert "schedulerctl run KEY" in ctl("resume", "past").error
        ctl("run", "past")
        assert [(run.job, run.state) for run in run_due()] == [("remind", "succeeded")]

    @pytest.mark.tier("ci")
    def test_every_confirmation_counts_them(self, admin_client):
        ids = self.pause_one_offs()
        admin = admin_client.post(
            reverse("admin:distcron_schedule_changelist"),
            {"action": "resume_selected", "_selected_action": ids},
        )
        texts = [
            ctl("resume", "--all", "--dry-run").error,
            admin_client.get(reverse("distcron:resume_chosen"), {"all": 1}).text,
            admin_client.get(reverse("distcron:resume", args=[min(ids)])).text,
            admin.text,
        ]
        assert ["1 one-off became due" in text for text in texts] == [True] * 4


class TestExpiredOneOffs:
    @pytest.fixture
    def entry(self, settings):
        """Return the entry of a one-off that has run and been deleted."""
        configure(settings, KEEP_ONE_OFF_DAYS=1)
        job(name="remind")(lambda: None)
        entry = Entry("remind-7", "remind", once(NINE), misfire_grace_seconds=7 * 86_400)
        schedules.apply([entry])
        assert len(run_until(NINE + DAY + HOUR)) == 1
        ctl("prune", "--yes")
        assert not Schedule.objects.exists()
        return entry

    def test_apply_does_not_bring_it_back(self, entry):
        changes = schedules.apply([entry], remove_others="remind-")
        assert (changes.created, changes.unchanged) == ((), ("remind-7",))
        assert not Schedule.objects.exists()

    def test_a_naive_time_is_still_refused_with_its_cause(self, entry):
        with pytest.raises(ValueError, match="aware"):
            Schedule.objects.create(
                key="naive", job="remind", kind="once", run_at=NINE.replace(tzinfo=None)
            )

    def test_a_single_save_stores_it_as_finished_without_a_run(self, entry):
        saved = schedules.create_or_update(entry.key, entry.job, entry.when, **entry.options)
        run_due()
        assert (saved.state, Run.objects.count()) == ("exhausted", 0)

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(("age", "options"), [(HOUR, {}), (9 * DAY, {"keep_days": 0})])
    def test_a_past_one_off_that_cannot_have_expired_is_recorded(self, entry, age, options):
        schedules.apply([Entry("remind-8", "remind", once(NINE + DAY - age), **options)])
        assert Run.objects.get().reason == "misfire"
