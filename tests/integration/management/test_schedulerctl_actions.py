"""The run, cancel, retry, pause and resume subcommands."""

from datetime import UTC, datetime

import pytest
from django.core.management import call_command

from distcron_app import job
from distcron_app.management.cli.exits import Exit
from distcron_app.models import AuditEntry, Node, Run, Schedule
from tests.factories import make_invoice_schedule, make_node, make_past_run, make_user
from tests.integration.schedulerctl import ctl, node_that_finishes
from tests.integration.stored_schedules import schedule_states
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db


@job(name="tests.call_partner")
def call_partner(api_token: str) -> None:
    """Take a secret."""


@job(name="tests.guarded", permission="auth.view_group")
def guarded() -> None:
    """Require an extra permission."""


class TestRun:
    def test_queues_a_run_of_this_operating_system_user(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setenv("LOGNAME", "ops")
        make_invoice_schedule()
        make_node("web-1")

        answer = ctl("run", "invoice-close", "--reason", "month end")

        run = Run.objects.get()
        assert (run.state, run.triggered_by, run.arguments) == ("queued", "cli:ops", {"batch": 5})
        assert answer.out == f"run {run.pk} · ○ queued\n"
        assert answer.error == f"run {run.pk} of invoice-close queued.\n"
        entry = AuditEntry.objects.get()
        assert (entry.actor, entry.via, entry.verb, entry.reason) == (
            "cli:ops",
            "cli",
            "run_now",
            "month end",
        )

    def test_without_a_node_warns_that_it_waits_for_one(self) -> None:
        make_invoice_schedule()

        answer = ctl("run", "invoice-close")

        assert answer.code == 0
        assert "manage.py runscheduler" in answer.error

    def test_a_busy_schedule_exits_with_5_and_names_the_run(self) -> None:
        run = make_past_run(make_invoice_schedule(), "running")

        answer = ctl("run", "invoice-close")

        assert answer.code == 5
        assert "'invoice-close': busy" in answer.error and f"run {run.pk}" in answer.error

    def test_on_a_terminal_a_busy_schedule_gets_a_hint(self) -> None:
        make_past_run(make_invoice_schedule(), "running")

        with pytest.raises(Exit) as refused:
            call_command("schedulerctl", "run", "invoice-close")

        assert "--behind" in refused.value.hint

    def test_behind_queues_it_on_a_busy_schedule(self) -> None:
        active = make_past_run(make_invoice_schedule(), "running")

        answer = ctl("run", "invoice-close", "--behind", "--json")

        assert answer.code == 0
        queued = Run.objects.get(state="queued")
        assert (queued.reason, queued.details) == ("overlap", {"blocked_by": active.pk})
        assert answer.data["run"]["reason"] == "overlap"

    def test_an_argument_replaces_only_its_own_value(self) -> None:
        make_invoice_schedule(job="project.demo.greet", arguments={"name": "Ana", "language": "id"})

        ctl("run", "invoice-close", "--arg", "name=7")

        assert Run.objects.get().arguments == {"name": "7", "language": "id"}

    def test_json_replaces_all_arguments(self) -> None:
        make_invoice_schedule(job="project.demo.greet", arguments={"name": "Ana", "language": "id"})

        ctl("run", "invoice-close", "--arguments", '{"name": "Bo"}')

        assert Run.objects.get().arguments == {"name": "Bo"}

    def test_an_argument_completes_the_json(self) -> None:
        make_invoice_schedule(job="project.demo.greet", arguments={"name": "Ana"})

        ctl("run", "invoice-close", "--arguments", '{"language": "id"}', "--arg", "name=Bo")

        assert Run.objects.get().arguments == {"language": "id", "name": "Bo"}

    def test_quiet_leaves_only_the_data(self) -> None:
        make_invoice_schedule()

        answer = ctl("run", "invoice-close", "-q")

        assert answer.error == ""
        assert answer.out.endswith(" · ○ queued\n")

    @pytest.mark.parametrize(
        ("words", "error"),
        [
            (["--arguments", '{"batch": 1, "batch": 2}'], ("arguments:", "'batch'", "twice")),
            (["--arg", "batch=x"], ("batch:", "whole number", "'x'")),
            (["--arg", "bacth=1"], ("bacth:", "not a parameter", "'batch'")),
            (["--arguments", "{"], "arguments: must be JSON: "),
            (["--arguments", "[1]"], "arguments: must be"),
        ],
    )
    def test_arguments_that_do_not_fit_the_job_are_refused(
        self, words: list[str], error: Terms
    ) -> None:
        make_invoice_schedule()

        answer = ctl("run", "invoice-close", *words)

        assert answer.code == 2
        assert has_terms(answer.error, error)
        assert not Run.objects.exists()

    def test_secret_arguments_are_masked(self) -> None:
        make_invoice_schedule(job="tests.call_partner", arguments={"api_token": "s3cret-value"})

        answer = ctl("run", "invoice-close", "--json")

        assert answer.data["run"]["arguments"] == {"api_token": "••••"}

    def test_json_has_these_keys(self) -> None:
        make_invoice_schedule()

        facts = ctl("run", "invoice-close", "--arg", "batch=7", "--json").data["run"]

        assert facts.pop("scheduled_time") == facts["due_at"]
        assert facts.pop("due_at").endswith("Z")
        assert facts == {
            "id": Run.objects.get().pk,
            "schedule": "invoice-close",
            "job": "project.demo.invoice_close",
            "command_line": None,
            "task": None,
            "served_by": None,
            "arguments": {"batch": 7},
            "state": "queued",
            "reason": "",
            "error": "",
            "logged_error_count": 0,
            "cancel_requested_at": None,
            "cancel_cause": "",
            "trigger": "manual",
            "scheduled_at": None,
            "backfill": None,
            "attempt": 0,
            "node": None,
            "node_id": None,
            "started_at": None,
            "over_limit_at": None,
            "finished_at": None,
            "duration_seconds": None,
            "result": None,
        }

    def test_a_user_without_the_permission_is_refused(self) -> None:
        make_invoice_schedule()
        make_user(username="ana", is_staff=False)

        answer = ctl("run", "invoice-close", "--user", "ana")

        assert answer.code == 5
        assert "distcron.run_schedule" in answer.error
        assert not Run.objects.exists()

    def test_a_user_with_the_permission_is_the_actor(self) -> None:
        make_invoice_schedule()
        make_user("run_schedule", username="ana", is_staff=False)

        assert ctl("run", "invoice-close", "--user", "ana").code == 0
        assert AuditEntry.objects.get().actor == "ana"

    def test_an_unknown_user_exits_with_4(self) -> None:
        make_invoice_schedule()

        assert ctl("run", "invoice-close", "--user", "nobody").code == 4

    def test_waiting_longer_than_the_timeout_exits_with_7(self) -> None:
        make_invoice_schedule()

        answer = ctl("run", "invoice-close", "--wait", "--timeout", "0.3")

        run = Run.objects.get()
        assert answer.code == 7
        assert f"run {run.pk}" in answer.error and "queued after 0.3 s" in answer.error
        assert run.state == "queued"


@pytest.mark.django_db(transaction=True)
class TestRunAndWait:
    def test_a_success_exits_with_0(self) -> None:
        make_invoice_schedule()

        with node_that_finishes("succeeded", result={"closed": 5}):
            answer = ctl("run", "invoice-close", "--wait", "--timeout", "20", "--json")

        assert answer.code == 0
        assert answer.data["run"]["state"] == "succeeded"
        assert answer.data["run"]["result"] == {"closed": 5}

    def test_a_failure_exits_with_1_and_the_cause(self) -> None:
        make_invoice_schedule()

        with node_that_finishes("failed", reason="error", error="ValueError: no batch"):
            answer = ctl("run", "invoice-close", "--wait", "--timeout", "20")

        pk = Run.objects.get().pk
        assert answer.code == 1
        assert answer.error.endswith(f"run {pk}: failed, ValueError: no batch")
        assert answer.out.startswith(f"run {pk} · ✖ failed · ")


class TestPauseAndResume:
    def test_pause_keeps_reason_and_author(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("LOGNAME", "ops")
        make_invoice_schedule("one")
        make_invoice_schedule("two")
        make_invoice_schedule("three")

        answer = ctl("pause", "one", "two", "--reason", "books are closed")

        assert answer.code == 0
        assert answer.error == "2 schedules changed.\n"
        assert schedule_states() == {"one": "paused", "two": "paused", "three": "active"}
        one = Schedule.objects.get(key="one")
        assert (one.state_reason, one.state_by) == ("books are closed", "cli:ops")

    def test_one_unknown_key_leaves_all_as_they_are(self) -> None:
        make_invoice_schedule("one")

        answer = ctl("pause", "one", "tow", "--reason", "x")

        assert answer.code == 4
        assert schedule_states() == {"one": "active"}

    def test_pause_of_a_paused_schedule_changes_nothing(self) -> None:
        make_invoice_schedule("one", state="paused", state_reason="first")

        answer = ctl("pause", "one", "--reason", "second", "--json")

        assert answer.data == {
            "version": 1,
            "verb": "pause",
            "dry_run": False,
            "schedules": [
                {
                    "key": "one",
                    "state": "paused",
                    "state_reason": "first",
                    "state_by": "",
                    "paused_until": None,
                    "changed": False,
                }
            ],
        }

    def test_an_empty_reason_is_refused(self) -> None:
        make_invoice_schedule("one")

        assert ctl("pause", "one", "--reason", " ").code == 2
        assert schedule_states() == {"one": "active"}

    def test_a_reason_that_is_too_long_is_refused(self) -> None:
        make_invoice_schedule("one")

        answer = ctl("pause", "one", "--reason", "x" * 501)

        assert "--reason" in answer.error and "500" in answer.error and "501" in answer.error
        assert schedule_states() == {"one": "active"}

    def test_all_without_confirmation_is_refused_with_the_count(self) -> None:
        make_invoice_schedule("one")
        make_invoice_schedule("two", state="paused")
        make_invoice_schedule("three")

        answer = ctl("pause", "--all", "--reason", "move")

        assert answer.code == 5
        assert "2 schedules" in answer.error and "--yes" in answer.error
        assert schedule_states() == {"one": "active", "two": "paused", "three": "active"}

    def test_all_with_yes_changes_those_in_the_state(self) -> None:
        make_invoice_schedule("one", state="paused")
        make_invoice_schedule("two")

        assert ctl("resume", "--all", "--state", "paused", "--yes").code == 0
        assert schedule_states() == {"one": "active", "two": "active"}

    def test_a_dry_run_shows_and_changes_nothing(self) -> None:
        make_invoice_schedule("one")

        answer = ctl("pause", "--all", "--reason", "move", "--dry-run")

        assert answer.lines[1].split() == ["●", "active", "one", "would", "change"]
        assert "dry run" in answer.error
        assert schedule_states() == {"one": "active"}

    @pytest.mark.parametrize("words", [[], ["one", "--all"], ["one", "--state", "active"]])
    def test_keys_and_all_exclude_each_other(self, words: list[str]) -> None:
        make_invoice_schedule("one")

        assert ctl("resume", *words).code == 2

    def test_a_user_needs_the_permission(self) -> None:
        make_invoice_schedule("one")
        make_user(username="ana", is_staff=False)

        assert ctl("pause", "one", "--reason", "x", "--user", "ana").code == 5
        assert schedule_states() == {"one": "active"}


class TestCancel:
    def test_a_queued_run_is_cancelled_at_once(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("LOGNAME", "ops")
        run = make_past_run(make_invoice_schedule(), "queued")

        answer = ctl("cancel", str(run.pk), "--reason", "wrong month")

        assert answer.out == f"run {run.pk} · ■ cancelled\n"
        assert answer.error == f"Run {run.pk} is cancelled.\n"
        run.refresh_from_db()
        assert (run.state, run.error) == ("cancelled", "by cli:ops: wrong month")
        entry = AuditEntry.objects.get()
        assert (entry.actor, entry.via, entry.verb) == ("cli:ops", "cli", "cancel")

    def test_a_running_one_is_asked(self) -> None:
        run = make_past_run(make_invoice_schedule(), "running", attempt=1)

        answer = ctl("cancel", f"#{run.pk}", "--reason", "wrong month", "--json")

        assert answer.code == 0
        assert answer.data["verb"] == "cancel"
        assert answer.data["outcome"] == "asked"
        assert answer.data["run"]["state"] == "running"
        assert answer.data["run"]["cancel_requested_at"].endswith("Z")
        assert answer.data["run"]["cancel_cause"].endswith(": wrong month")

    def test_asking_again_changes_nothing_and_says_so(self) -> None:
        run = make_past_run(make_invoice_schedule(), "running", attempt=1)
        ctl("cancel", str(run.pk), "--reason", "first")

        answer = ctl("cancel", str(run.pk), "--reason", "second")

        assert answer.code == 0
        assert "already" in answer.error
        assert AuditEntry.objects.count() == 1

    def test_a_final_run_exits_with_5(self) -> None:
        run = make_past_run(make_invoice_schedule(), "succeeded")

        answer = ctl("cancel", str(run.pk), "--reason", "late")

        assert answer.code == 5
        assert "succeeded" in answer.error
        assert answer.out == ""

    @pytest.mark.parametrize(
        ("words", "code"),
        [
            (["7", "--reason", "x"], 4),
            (["7", "--reason", " "], 2),
        ],
    )
    def test_each_cancel_error_has_its_exit_code(self, words: list[str], code: int) -> None:
        assert ctl("cancel", *words).code == code

    @pytest.mark.parametrize(
        ("words", "problem"),
        [
            (["7"], "required: --reason"),
            (["seven", "--reason", "x"], "got 'seven'"),
            (["9" * 30, "--reason", "x"], "numeric ID"),
        ],
    )
    def test_invalid_command_line_is_reported(self, words: list[str], problem: str) -> None:
        answer = ctl("cancel", *words)

        assert problem in answer.error

    def test_a_user_needs_the_permission_and_is_in_the_audit(self) -> None:
        run = make_past_run(make_invoice_schedule(), "queued")
        make_user("run_schedule", username="ana", is_staff=False)
        make_user("cancel_run", username="siti", is_staff=False)

        refused = ctl("cancel", str(run.pk), "--reason", "x", "--user", "ana")
        done = ctl("cancel", str(run.pk), "--reason", "x", "--user", "siti")

        assert (refused.code, done.code) == (5, 0)
        assert "lacks the permission distcron.cancel_run" in refused.error
        assert AuditEntry.objects.get().actor == "siti"


class TestAgain:
    def test_a_failed_run_is_queued_again(self) -> None:
        run = make_past_run(make_invoice_schedule(), "failed", attempt=1, error="boom")

        answer = ctl("again", str(run.pk), "--reason", "disk was full", "--json")

        assert answer.code == 0
        assert answer.data["verb"] == "again"
        facts = answer.data["run"]
        assert (facts["id"], facts["state"], facts["reason"]) == (run.pk, "queued", "again")
        assert (facts["error"], facts["attempt"], facts["schedule"]) == ("", 1, "invoice-close")
        entry = AuditEntry.objects.get()
        assert (entry.verb, entry.via, entry.reason) == ("run_again", "cli", "disk was full")

    def test_a_run_that_succeeded_exits_with_5(self) -> None:
        run = make_past_run(make_invoice_schedule(), "succeeded")

        answer = ctl("again", str(run.pk))

        assert answer.code == 5
        assert "succeeded" in answer.error

    def test_a_busy_schedule_exits_with_5_and_names_the_run(self) -> None:
        schedule = make_invoice_schedule()
        failed = make_past_run(schedule, "failed", attempt=1)
        active = make_past_run(schedule, "running", attempt=1)

        answer = ctl("again", str(failed.pk))

        assert answer.code == 5
        assert "'invoice-close': busy" in answer.error and f"run {active.pk}" in answer.error

    def test_an_unknown_run_exits_with_4(self) -> None:
        answer = ctl("again", "7")

        assert answer.code == 4
        assert "run 7: not found" in answer.error

    def test_a_user_needs_the_permission_of_the_job_too(self) -> None:
        run = make_past_run(
            make_invoice_schedule(job="tests.guarded", arguments={}), "failed", attempt=1
        )
        make_user("run_schedule", username="ana", is_staff=False)
        make_user("run_schedule", "auth.view_group", username="siti", is_staff=False)

        refused = ctl("again", str(run.pk), "--user", "ana")
        done = ctl("again", str(run.pk), "--user", "siti")

        assert (refused.code, done.code) == (5, 0)
        assert "lacks the permission auth.view_group" in refused.error


class TestDrain:
    def test_asks_the_node_by_name_and_audits_it(self) -> None:
        node = make_node("web-1")

        answer = ctl("drain", "web-1", "--reason", "new kernel", "--yes")

        assert answer.code == 0
        assert "Node web-1 is draining" in answer.error
        assert Node.objects.get(pk=node.pk).state == "draining"
        assert AuditEntry.objects.get().verb == "drain_node"

    def test_waits_until_it_has_ended_or_the_time_is_over(self) -> None:
        make_node("web-1")
        words = ("drain", "web-1", "--reason", "new kernel", "--yes", "--wait")

        answer = ctl(*words, "--timeout", "0.01s")

        assert answer.code == 7
        assert has_terms(answer.error, ("web-1", "still draining", "0.01 s"))

    def test_without_a_terminal_it_needs_yes(self) -> None:
        make_node("web-1")

        answer = ctl("drain", "web-1", "--reason", "new kernel")

        assert (answer.code, Node.objects.get().state) == (5, "active")

    def test_a_dry_run_names_the_node_and_asks_nothing_of_it(self) -> None:
        make_node("web-1")

        answer = ctl("drain", "web-1", "--reason", "new kernel", "--dry-run", "--wait")

        assert answer.code == 0
        assert "Node web-1 would" in answer.error
        assert (Node.objects.get().state, AuditEntry.objects.exists()) == ("active", False)

    def test_two_nodes_of_one_name_need_an_id(self) -> None:
        first, second = make_node("web-1"), make_node("web-1")
        words = ("--reason", "new kernel", "--yes")

        assert ctl("drain", "web-1", *words).code == 2
        assert ctl("drain", str(first.pk)[:13], *words).code == 0
        assert Node.objects.get(pk=second.pk).state == "active"

    def test_a_wrong_name_gets_the_nearest(self) -> None:
        make_node("web-1")

        answer = ctl("drain", "wbe-1", "--reason", "new kernel", "--yes")

        assert (answer.code, "Did you mean web-1?" in answer.error) == (4, True)

    def test_a_user_needs_the_permission(self) -> None:
        make_node("web-1")
        make_user("view_node", username="ana", is_staff=False)

        answer = ctl("drain", "web-1", "--reason", "x", "--yes", "--user", "ana")

        assert (answer.code, "distcron.drain_node" in answer.error) == (5, True)


class TestDryRun:
    def test_run_shows_the_call_and_queues_nothing(self) -> None:
        make_invoice_schedule()
        words = ("run", "invoice-close", "--arg", "batch=100", "--dry-run")

        answer, as_json = ctl(*words), ctl(*words, "--json").data

        assert answer.out.startswith("invoice-close would run once: ")
        assert '{"batch": 100}' in answer.out
        assert "dry run" in answer.error
        assert (as_json["dry_run"], as_json["run"]["id"]) == (True, None)
        assert as_json["run"]["arguments"] == {"batch": 100}
        assert not Run.objects.exists() and not AuditEntry.objects.exists()

    def test_run_is_refused_as_it_would_be(self) -> None:
        schedule = make_invoice_schedule()
        make_past_run(schedule, "running", node=make_node("web-1"))

        assert ctl("run", "invoice-close", "--dry-run").code == 5
        assert ctl("run", "invoice-close", "--arg", "batch=many", "--dry-run").code == 2

    @pytest.mark.parametrize(
        ("verb", "state", "effect"),
        [
            ("cancel", "queued", "cancelled"),
            ("cancel", "running", "stop"),
            ("again", "failed", "retry"),
        ],
    )
    def test_a_run_stays_as_it_is(self, verb: str, state: str, effect: str) -> None:
        run = make_past_run(make_invoice_schedule(), state, node=make_node("web-1"))
        before = Run.objects.values().get()

        answer = ctl(verb, str(run.pk), "--reason", "wrong month", "--dry-run")

        assert has_terms(answer.error, (f"Run {run.pk} would", effect))
        assert "dry run" in answer.error
        assert (answer.code, Run.objects.values().get()) == (0, before)
        assert not AuditEntry.objects.exists()

    def test_a_failure_still_needs_attention(self) -> None:
        run = make_past_run(make_invoice_schedule(), "failed", fingerprint="OSError in shop.send")
        words = ("--until", "2090-01-01T00:00Z", "--reason", "vendor outage", "--dry-run")

        answer = ctl("silence", str(run.pk), *words)

        assert "OSError in shop.send (invoice-close)" in answer.error
        assert "would be silenced" in answer.error
        assert ctl("failures", "--json").data["failures"][0]["silenced_until"] is None


class TestResumeMissed:
    @pytest.fixture
    def paused(self) -> Schedule:
        """Return a schedule that was paused while 12:10, 12:20 and 12:30 came due."""
        schedule = make_invoice_schedule(cron="*/10 * * * *", state="paused", state_reason="move")
        since = datetime(2026, 1, 2, 12, 1, tzinfo=UTC)
        Schedule.objects.filter(pk=schedule.pk).update(planned_from=since, next_run_at=None)
        return schedule

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("on_resume", ["from_now", "misfire"])
    @pytest.mark.parametrize(
        ("missed", "minutes"), [("skip", []), ("latest", [30]), ("all", [10, 20, 30])]
    )
    def test_missed_runs_follow_the_selected_policy(
        self,
        paused: Schedule,
        missed: str,
        minutes: list[int],
        on_resume: str,
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        Schedule.objects.update(on_resume=on_resume)
        now = datetime(2026, 1, 2, 12, 35, tzinfo=UTC)
        monkeypatch.setattr("distcron_app.operations.pauses.database_now", lambda: now)

        answer = ctl("resume", "invoice-close", "--missed", missed, "--reason", "done")

        queued = Run.objects.filter(trigger="backfill").order_by("nominal_at")
        assert [run.nominal_at.minute for run in queued if run.nominal_at] == minutes
        assert (answer.code, Schedule.objects.get().state) == (0, "active")

    def test_a_dry_run_says_how_many_runs_it_would_be(self, paused: Schedule) -> None:
        answer = ctl("resume", "invoice-close", "--missed", "latest", "--dry-run")

        assert "1 missed run" in answer.error
        assert (Run.objects.count(), Schedule.objects.get().state) == (0, "paused")

    def test_a_user_needs_the_permission_to_run_a_past_range(self, paused: Schedule) -> None:
        make_user("pause_schedule", username="ana", is_staff=False)

        answer = ctl("resume", "invoice-close", "--missed", "all", "--user", "ana")

        assert (answer.code, Schedule.objects.get().state) == (5, "paused")
