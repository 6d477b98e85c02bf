"""``schedulerctl explain`` and the Explain page, for each explanation code."""

from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import AuditEntry, Calendar, CalendarEntry, Schedule
from distcron_app.operations.pauses import pause
from distcron_app.queries.time_explanations.explain import explain_time
from distcron_app.queries.time_explanations.inquiry import TimeExplanation
from tests.factories import make_invoice_schedule, make_node, make_past_run, make_user
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import Member
from tests.integration.schedulerctl import FAR, ctl
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

CREATED = datetime(2026, 1, 1, tzinfo=UTC)
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)  # before any day on which the tests run
NOW = datetime(2026, 11, 30, 3, 0, tzinfo=UTC)
# 02:00 in Jakarta, a time that the rule of make_schedule names.
NIGHT = datetime(2026, 11, 27, 19, 0, tzinfo=UTC)
NEXT_NIGHT = datetime(2026, 11, 30, 19, 0, tzinfo=UTC)
WALL = datetime(2026, 11, 28, 2, 0)  # noqa: DTZ001 - NIGHT, as a user types it


def old_schedule(key: str = "invoice-close", **fields: Any) -> Schedule:
    """Return a schedule that was created on 1 January and next runs at NEXT_NIGHT."""
    stored = {
        "created_at": CREATED,
        "updated_at": CREATED,
        "planned_from": CREATED,
        "next_run_at": NEXT_NIGHT,
    }
    past_the_form = (*stored, "runs_planned", "lock_level")
    after = {name: fields.pop(name) for name in past_the_form if name in fields}
    schedule = make_invoice_schedule(key, **fields)
    Schedule.objects.filter(pk=schedule.pk).update(**(stored | after))
    return Schedule.objects.get(pk=schedule.pk)


def explain_at(schedule: Schedule, when: datetime = NIGHT, now: datetime = NOW) -> TimeExplanation:
    return explain_time(Schedule.objects.get(pk=schedule.pk), when, now=now)


def facts(answer: TimeExplanation) -> dict[str, Any]:
    return {fact.code: fact.value for fact in answer.facts}


def audited(schedule: Schedule, verb: str, at: datetime, **fields: Any) -> None:
    AuditEntry.objects.create(
        actor="ana",
        via="admin",
        verb=verb,
        object_type="schedule",
        object_id=str(schedule.pk),
        object_label=schedule.name,
        at=at,
        **fields,
    )


class TestARowExists:
    @pytest.mark.parametrize(
        ("state", "code", "terms"),
        [
            ("succeeded", "ran", "successfully"),
            ("failed", "failed", ("Failed", "error")),
            ("cancelled", "cancelled", ("Cancelled", "error")),
        ],
    )
    def test_a_finished_run_is_explained_with_its_outcome(
        self, state: str, code: str, terms: Terms
    ) -> None:
        schedule = old_schedule()
        run = make_past_run(schedule, state, scheduled_at=NIGHT, reason="error" * (code != "ran"))

        answer = explain_at(schedule)

        assert answer.code == code
        assert has_terms(answer.sentence, terms)
        assert facts(answer)["run"] == run.pk

    def test_a_run_that_waits_is_queued(self) -> None:
        schedule = old_schedule()
        make_past_run(schedule, "queued", scheduled_at=NIGHT, due_at=NIGHT, owner_token="")

        answer = explain_at(schedule)

        assert (answer.code, answer.sentence) == ("queued", "Waiting for a node.")

    def test_a_jittered_run_waits_for_its_time(self) -> None:
        schedule, due_at = old_schedule(), NIGHT + timedelta(seconds=300)
        make_past_run(schedule, "queued", scheduled_at=NIGHT, due_at=due_at, owner_token="")

        answer = explain_at(schedule, now=NIGHT + timedelta(seconds=60))

        assert answer.code == "queued"
        assert "jitter" in answer.sentence
        assert facts(answer)["due_at"] == due_at

    def test_an_active_run_is_running_on_its_node(self) -> None:
        schedule, node = old_schedule(), make_node("web-1", expires_at=FAR)
        make_past_run(schedule, "running", scheduled_at=NIGHT, node=node)

        answer = explain_at(schedule)

        assert answer.code == "running"
        assert "running" in answer.sentence and "web-1" in answer.sentence

    def test_a_lost_run_has_an_unknown_outcome(self) -> None:
        schedule, node = old_schedule(), make_node("web-1")
        make_past_run(
            schedule,
            "lost",
            reason="node_died",
            scheduled_at=NIGHT,
            node=node,
            delivery="at_most_once",
        )

        answer = explain_at(schedule)

        assert answer.code == "lost"
        assert "web-1" in answer.sentence
        assert "unknown" in answer.sentence
        assert "not restarted" in answer.sentence

    def test_an_overlap_names_the_run_the_node_and_the_policy(self) -> None:
        schedule, node = old_schedule(), make_node("web-1")
        decided_at = datetime(2026, 11, 27, 19, 0, 0, 113_000, tzinfo=UTC)
        run = make_past_run(
            schedule,
            "skipped",
            reason="overlap",
            scheduled_at=NIGHT,
            details={"blocked_by": 88001},
            node=node,
            claimed_at=decided_at,
            finished_at=decided_at,
        )

        answer = explain_at(schedule, WALL)

        assert (answer.at, answer.code) == (NIGHT, "skipped_overlap")
        assert "still active" in answer.sentence
        found = facts(answer)
        assert has_terms(found.pop("change"), ("overlap policy", "skip"))
        assert "interval" in found.pop("advice")
        assert found == {
            "rule": "At 02:00 every day",
            "run": run.pk,
            "node": "web-1",
            "node_id": str(run.node_id),
            "decided_at": decided_at,
            "finished_at": decided_at,
            "blocked_by": 88001,
            "policy": "overlap = skip",
        }

    @pytest.mark.parametrize(
        ("reason", "term"),
        [
            ("coalesced", "coalesced"),
            ("misfire", "grace period"),
            ("calendar", "holiday calendar"),
        ],
    )
    def test_a_time_inside_a_span_is_explained_by_its_row(self, reason: str, term: str) -> None:
        schedule = old_schedule()
        details = {
            "first_at": "2026-11-25T19:00:00+00:00",
            "last_at": "2026-11-27T19:00:00+00:00",
            "count": 3,
            "why": "Nyepi",
        }
        row = make_past_run(
            schedule,
            "skipped",
            reason=reason,
            scheduled_at=datetime(2026, 11, 25, 19, tzinfo=UTC),
            details=details,
        )

        answer = explain_at(schedule)

        assert answer.code == f"skipped_{reason}"
        assert term in answer.sentence
        assert facts(answer)["run"] == row.pk
        assert facts(answer)["occurrences"] == 3
        assert facts(answer)["last_at"] == NIGHT

    def test_the_first_time_of_an_excluded_range_has_the_reason_of_its_day(self) -> None:
        schedule = old_schedule()
        details = {"why": "2026-11-28 is excluded: Nyepi"}
        make_past_run(schedule, "skipped", reason="calendar", scheduled_at=NIGHT, details=details)

        assert explain_at(schedule).sentence == "Skipped: 2026-11-28 is excluded: Nyepi."

    def test_a_time_after_a_span_is_not_explained_by_it(self) -> None:
        schedule = old_schedule()
        make_past_run(
            schedule,
            "skipped",
            reason="misfire",
            scheduled_at=datetime(2026, 11, 24, 19, tzinfo=UTC),
            details={
                "first_at": "2026-11-24T19:00:00+00:00",
                "last_at": "2026-11-26T19:00:00+00:00",
                "count": 3,
            },
        )

        assert explain_at(schedule).code == "unknown"

    def test_a_range_of_another_rule_is_not_used_as_the_explanation(self) -> None:
        replanned = datetime(2026, 11, 29, tzinfo=UTC)
        schedule = old_schedule(planned_from=replanned)
        make_past_run(
            schedule,
            "skipped",
            reason="misfire",
            scheduled_at=datetime(2026, 11, 25, 19, tzinfo=UTC),
            finished_at=datetime(2026, 11, 28, tzinfo=UTC),
            details={
                "first_at": "2026-11-25T19:00:00+00:00",
                "last_at": "2026-11-27T19:00:00+00:00",
                "count": 49,
            },
        )

        assert explain_at(schedule).code == "before_edit"

    def test_a_misfire_while_no_node_was_alive_says_so(self) -> None:
        now = datetime(2026, 11, 27, 20, 0, tzinfo=UTC)
        stopped, started = NIGHT - timedelta(minutes=2), NIGHT + timedelta(minutes=7)
        schedule = old_schedule()
        make_node("web-1", state="left", started_at=CREATED, expires_at=stopped)
        make_node("web-2", started_at=started, expires_at=FAR)
        make_past_run(schedule, "skipped", reason="misfire", scheduled_at=NIGHT)

        answer = explain_at(schedule, now=now)

        assert answer.code == "skipped_misfire"
        assert "no node was running" in answer.sentence
        assert facts(answer)["no_node_from"] == stopped
        assert facts(answer)["no_node_until"] == started

    def test_nodes_that_may_be_forgotten_prove_no_gap(self) -> None:
        schedule = old_schedule()
        make_node("web-2", started_at=NIGHT + timedelta(minutes=7), expires_at=FAR)
        make_past_run(schedule, "skipped", reason="misfire", scheduled_at=NIGHT)

        answer = explain_at(schedule, now=NIGHT + timedelta(hours=25))

        assert "picked up" in answer.sentence
        assert "no_node_until" not in facts(answer)

    @pytest.mark.parametrize(
        ("reason", "term"),
        [
            ("expired", "start deadline"),
            ("paused", "paused"),
        ],
    )
    def test_other_skips(self, reason: str, term: str) -> None:
        schedule = old_schedule()
        make_past_run(schedule, "skipped", reason=reason, scheduled_at=NIGHT)

        answer = explain_at(schedule)

        assert answer.code == f"skipped_{reason}"
        assert term in answer.sentence

    def test_a_row_is_explained_even_if_the_rule_is_now_invalid(self) -> None:
        schedule = old_schedule()
        make_past_run(schedule, "succeeded", scheduled_at=NIGHT)
        Schedule.objects.filter(pk=schedule.pk).update(cron="99 * * * *")

        assert explain_at(schedule).code == "ran"

    def test_a_scheduled_time_with_a_fraction_is_found_by_its_second(self) -> None:
        anchor = datetime(2026, 11, 27, 19, 0, 0, 250_000, tzinfo=UTC)
        schedule = old_schedule(
            kind="interval", cron="", interval_seconds=60, interval_anchor=anchor
        )
        make_past_run(schedule, "succeeded", scheduled_at=anchor)

        assert (explain_at(schedule).at, explain_at(schedule).code) == (anchor, "ran")


class TestNotScheduled:
    def test_another_time_of_day_is_not_in_the_rule(self) -> None:
        answer = explain_at(old_schedule(), datetime(2026, 11, 27, 20, 0, tzinfo=UTC))

        assert answer.code == "not_in_rule"
        assert "Not scheduled" in answer.sentence
        assert "At 02:00 every day" in answer.sentence
        assert "Asia/Jakarta" in answer.sentence
        assert facts(answer)["before"] == NIGHT
        assert facts(answer)["after"] == datetime(2026, 11, 28, 19, 0, tzinfo=UTC)

    def test_a_rule_that_may_have_changed_is_explained_as_it_is_now(self) -> None:
        resumed = datetime(2026, 11, 29, tzinfo=UTC)
        answer = explain_at(
            old_schedule(planned_from=resumed), datetime(2026, 11, 27, 20, 0, tzinfo=UTC)
        )

        assert answer.code == "not_in_rule"
        assert "current settings" in answer.sentence and "At 02:00 every day" in answer.sentence
        assert facts(answer)["planned_from"] == resumed

    def test_a_scheduled_time_to_come_that_the_rule_does_not_name(self) -> None:
        answer = explain_at(old_schedule(), datetime(2026, 12, 1, 20, 0, tzinfo=UTC))

        assert answer.code == "not_in_rule"
        assert "Will not run" in answer.sentence

    def test_before_the_first_day(self) -> None:
        starts_at = datetime(2026, 11, 28, tzinfo=UTC)
        answer = explain_at(old_schedule(starts_at=starts_at))

        assert answer.code == "before_start"
        assert facts(answer)["starts_at"] == starts_at

    def test_after_the_last_day(self) -> None:
        answer = explain_at(old_schedule(ends_at=datetime(2026, 11, 27, tzinfo=UTC)))

        assert answer.code == "after_end"

    def test_an_excluded_day(self) -> None:
        answer = explain_at(old_schedule(calendar=holiday()))

        assert (answer.code, answer.sentence) == (
            "calendar",
            "Skipped: 2026-11-28 is excluded: Stocktaking.",
        )
        assert facts(answer)["calendar"] == "Office"

    def test_an_occurrence_that_a_calendar_moves(self) -> None:
        answer = explain_at(old_schedule(calendar=holiday(), calendar_action="next"))

        assert answer.code == "calendar_moved"


def holiday() -> Calendar:
    calendar = Calendar.objects.create(name="Office", timezone="Asia/Jakarta")
    day = date(2026, 11, 28)
    CalendarEntry.objects.create(calendar=calendar, first=day, last=day, summary="Stocktaking")
    return calendar


class TestDst:
    """New York: 02:00 to 03:00 does not exist on 8 March 2026; 01:00 repeats on 1 November."""

    GAP = datetime(2026, 3, 8, 2, 30)  # noqa: DTZ001 - wall time
    FOLD = datetime(2026, 11, 1, 1, 30)  # noqa: DTZ001 - wall time

    def rule(self, cron: str, **fields: Any) -> Schedule:
        return old_schedule(cron=cron, timezone="America/New_York", **fields)

    def test_a_time_that_dst_skips_and_left_out(self) -> None:
        answer = explain_at(self.rule("30 2 * * *", gap="skip"), self.GAP)

        assert answer.code == "clock_gap"
        assert facts(answer)["policy"] == "gap = skip"
        assert "does not exist" in str(facts(answer)["wall_time"])

    def test_a_time_that_dst_skips_and_made_up_for(self) -> None:
        schedule = self.rule("30 2 * * *")
        make_past_run(schedule, "succeeded", scheduled_at=datetime(2026, 3, 8, 7, 0, tzinfo=UTC))

        answer = explain_at(schedule, self.GAP)

        assert (answer.at, answer.code) == (datetime(2026, 3, 8, 7, 0, tzinfo=UTC), "ran")
        assert "does not exist" in str(facts(answer)["wall_time"])

    def test_a_time_that_dst_skips_and_not_in_the_rule(self) -> None:
        answer = explain_at(self.rule("45 4 * * *"), self.GAP)

        assert answer.code == "not_in_rule"

    def test_the_second_of_two_equal_times_is_held_back(self) -> None:
        answer = explain_at(self.rule("30 1 * * *"), datetime(2026, 11, 1, 6, 30, tzinfo=UTC))

        assert answer.code == "clock_fold"
        assert facts(answer)["policy"] == "fold = first"

    @pytest.mark.parametrize(("fold", "hour"), [("first", 5), ("second", 6)])
    def test_a_wall_time_that_dst_repeats_means_the_one_of_the_rule(
        self, fold: str, hour: int
    ) -> None:
        schedule = self.rule("30 1 * * *", fold=fold)
        at = datetime(2026, 11, 1, hour, 30, tzinfo=UTC)
        make_past_run(schedule, "succeeded", scheduled_at=at)

        answer = explain_at(schedule, self.FOLD)

        assert (answer.at, answer.code) == (at, "ran")
        assert has_terms(facts(answer)["wall_time"], ("twice", fold))


class TestThePast:
    def test_before_the_schedule_was_created(self) -> None:
        created = datetime(2026, 11, 28, 8, 30, tzinfo=UTC)
        answer = explain_at(old_schedule(created_at=created, planned_from=created))

        assert answer.code == "before_creation"
        assert facts(answer)["created_at"] == created

    def test_while_a_user_had_paused_it(self) -> None:
        paused, resumed = NIGHT - timedelta(hours=5), NIGHT + timedelta(hours=7)
        schedule = old_schedule(planned_from=resumed)
        active, held = {"state": "active"}, {"state": "paused"}
        audited(schedule, "pause", paused, before=active, after=held, reason="books closed")
        audited(schedule, "resume", resumed, before=held, after=active)

        answer = explain_at(schedule)

        assert answer.code == "paused"
        assert "ana" in answer.sentence and "books closed" in answer.sentence
        assert facts(answer)["paused_from"] == paused
        assert facts(answer)["paused_until"] == resumed

    def test_time_unclaimed_before_a_pause_is_explained_by_the_pause_row(self) -> None:
        first, last, resumed = (NIGHT + timedelta(days=days) for days in (-2, 1, 2))
        schedule = old_schedule(planned_from=resumed)
        stretch = {"first_at": first.isoformat(), "last_at": last.isoformat(), "count": 4}
        skipped = {"reason": "paused", "scheduled_at": first, "finished_at": resumed}
        run = make_past_run(schedule, "skipped", details=stretch, **skipped)

        answer = explain_at(schedule)

        assert (answer.code, facts(answer)["run"]) == ("skipped_paused", run.pk)

    def test_before_the_pause_and_after_the_resume_it_was_not_paused(self) -> None:
        schedule = old_schedule(planned_from=NIGHT - timedelta(days=4))
        audited(schedule, "pause", NIGHT - timedelta(days=5), after={"state": "paused"})
        audited(schedule, "resume", NIGHT - timedelta(days=4), after={"state": "active"})

        assert explain_at(schedule).code == "unknown"
        assert explain_at(schedule, NIGHT - timedelta(days=6)).code == "before_edit"

    def test_a_real_pause_is_found_in_the_audit(self) -> None:
        schedule = old_schedule()
        pause([schedule], reason="move", actor="cli:ana", via="cli")
        AuditEntry.objects.update(at=NIGHT - timedelta(hours=1))

        answer = explain_at(schedule)

        assert "cli:ana" in answer.sentence and "(move)" in answer.sentence
        assert "paused_until" not in facts(answer)

    def test_a_pause_past_the_audit_is_read_from_the_row(self) -> None:
        schedule = old_schedule()
        Schedule.objects.filter(pk=schedule.pk).update(
            state="paused", state_by="ben", state_reason="fixture", state_at=NIGHT
        )

        sentence = explain_at(schedule).sentence
        assert "ben" in sentence and "(fixture)" in sentence

    def test_before_the_rule_was_changed(self) -> None:
        edited = datetime(2026, 11, 29, 4, 0, tzinfo=UTC)
        schedule = old_schedule(planned_from=edited)
        audited(
            schedule, "change", edited, before={"cron": "0 4 * * *"}, after={"cron": "0 2 * * *"}
        )

        answer = explain_at(schedule)

        assert answer.code == "before_edit"
        assert "changed" in answer.sentence
        assert facts(answer)["edited_by"] == "ana"
        assert facts(answer)["edit"] == "cron: 0 4 * * * → 0 2 * * *"

    def test_a_change_before_the_scheduled_time_is_not_the_explanation(self) -> None:
        edited = NIGHT - timedelta(days=1)
        schedule = old_schedule(planned_from=edited)
        audited(schedule, "change", edited, before={"cron": "0 4 * * *"}, after={"cron": "x"})

        assert explain_at(schedule).code == "unknown"

    def test_before_it_was_replanned_without_an_audit_entry(self) -> None:
        replanned_at = datetime(2026, 11, 29, 4, 0, tzinfo=UTC)
        answer = explain_at(old_schedule(planned_from=replanned_at))

        assert answer.code == "before_edit"
        assert "rescheduled" in answer.sentence
        assert facts(answer)["planned_from"] == replanned_at

    def test_after_all_runs_were_used_up(self) -> None:
        schedule = old_schedule(max_runs=1, runs_planned=1, next_run_at=None)
        Schedule.objects.filter(pk=schedule.pk).write_plan(
            Schedule(state="exhausted", next_run_at=None)
        )
        make_past_run(schedule, "succeeded", scheduled_at=NIGHT - timedelta(days=1))

        answer = explain_at(schedule)

        assert answer.code == "beyond_max_runs"
        assert "reached its maximum" in answer.sentence

    def test_a_history_that_was_deleted(self) -> None:
        schedule = old_schedule(runs_planned=300)
        make_past_run(schedule, "succeeded", scheduled_at=NIGHT + timedelta(days=1))

        answer = explain_at(schedule)

        assert answer.code == "pruned"
        assert facts(answer)["missing"] == 299
        assert facts(answer)["oldest_at"] == NIGHT + timedelta(days=1)

    def test_a_schedule_that_is_invalid_by_now(self) -> None:
        schedule = old_schedule()
        Schedule.objects.filter(pk=schedule.pk).mark_invalid("Job 'x': not registered.")

        answer = explain_at(schedule)

        assert answer.code == "invalid"
        assert "currently invalid" in answer.sentence and "Job 'x'" in answer.sentence

    def test_a_rule_that_is_broken(self) -> None:
        schedule = old_schedule()
        Schedule.objects.filter(pk=schedule.pk).update(timezone="Mars/Base")

        answer = explain_at(schedule)

        assert answer.code == "invalid"
        assert has_terms(answer.sentence, ("timing", "invalid"))
        assert "Mars/Base" in answer.sentence

    def test_a_time_without_evidence_is_unknown(self) -> None:
        answer = explain_at(old_schedule())

        assert answer.code == "unknown"
        assert facts(answer)["next_run_at"] == NEXT_NIGHT


class TestDueAndUpcoming:
    def due(self, **fields: Any) -> TimeExplanation:
        schedule = old_schedule(next_run_at=NIGHT, **fields)
        return explain_at(schedule, now=NIGHT + timedelta(seconds=95))

    def test_due_without_a_node(self) -> None:
        answer = self.due()

        assert answer.code == "due_no_node"
        assert facts(answer)["late_seconds"] == 95
        assert facts(answer)["nodes_alive"] == 0

    def test_due_while_all_nodes_drain(self) -> None:
        make_node("web-1", state="draining", expires_at=FAR)

        answer = self.due()

        assert answer.code == "due_draining"

    def test_due_while_all_slots_are_taken(self) -> None:
        make_node("web-1", expires_at=FAR, slots=2, running=2)

        answer = self.due()

        assert answer.code == "due_busy"

    def test_due_while_its_strict_lock_level_is_down(self) -> None:
        alert = "lock level critical unavailable, its schedules wait: no majority"
        make_node("web-1", expires_at=FAR, alert=alert)

        answer = self.due(lock_level="critical")

        assert answer.code == "due_lock_away"
        assert "critical" in answer.sentence and "no majority" in answer.sentence

    def test_due_and_about_to_be_claimed(self) -> None:
        make_node("web-1", expires_at=FAR)

        answer = self.due()

        assert answer.code == "due"

    def test_still_to_come(self) -> None:
        answer = explain_at(old_schedule(spread_seconds=0), NEXT_NIGHT)

        assert answer.code == "future"
        assert facts(answer)["due_at"] == NEXT_NIGHT

    def test_to_come_while_paused(self) -> None:
        schedule = old_schedule()
        pause([schedule], reason="move", actor="ana", via="cli")

        answer = explain_at(schedule, NEXT_NIGHT)

        assert answer.code == "paused"
        assert "unless resumed" in answer.sentence
        assert "ana" in answer.sentence
        assert "(move)" in answer.sentence

    def test_to_come_while_invalid(self) -> None:
        schedule = old_schedule()
        Schedule.objects.filter(pk=schedule.pk).mark_invalid("Job 'x': not registered.")

        answer = explain_at(schedule, NEXT_NIGHT)
        assert answer.code == "invalid"
        assert "Will not run" in answer.sentence and "Job 'x'" in answer.sentence

    def test_to_come_when_finished(self) -> None:
        schedule = old_schedule()
        Schedule.objects.filter(pk=schedule.pk).write_plan(
            Schedule(state="exhausted", state_reason="No scheduled time is left.")
        )

        answer = explain_at(schedule, NEXT_NIGHT)

        assert answer.code == "exhausted"

    def test_to_come_behind_the_last_run(self) -> None:
        schedule = old_schedule(max_runs=3, runs_planned=2)

        assert explain_at(schedule, NEXT_NIGHT).code == "future"
        later = explain_at(schedule, NEXT_NIGHT + timedelta(days=1))
        assert later.code == "beyond_max_runs"
        assert "only if" in later.sentence


class TestTheCommand:
    def test_prints_a_summary_and_then_the_details(self) -> None:
        old_schedule(created_at=LONG_AGO, planned_from=LONG_AGO)

        answer = ctl("explain", "invoice-close", "--at", "2020-11-28 03:00")

        assert answer.code == 0
        headline, *details = answer.lines
        assert headline.startswith("Sat 28 Nov 2020 03:00 WIB  Not scheduled")
        assert has_terms(headline, ("At 02:00 every day", "Asia/Jakarta"))
        assert details == [
            "  current schedule: At 02:00 every day",
            "  previous scheduled time: Sat 28 Nov 2020 02:00 WIB",
            "  next scheduled time: Sun 29 Nov 2020 02:00 WIB",
        ]

    def test_a_time_of_day_means_its_latest_occurrence_in_the_schedules_zone(self) -> None:
        old_schedule(created_at=LONG_AGO, planned_from=LONG_AGO)

        at = datetime.fromisoformat(
            ctl("explain", "invoice-close", "--at", "02:00", "--json").data["at"]
        )

        assert (at.hour, at.minute) == (19, 0)
        assert timedelta(0) <= datetime.now(UTC) - at < timedelta(days=1, minutes=1)

    def test_time_defaults_to_the_last_scheduled_time(self) -> None:
        old_schedule(created_at=LONG_AGO, planned_from=LONG_AGO)
        last = ctl("explain", "invoice-close", "--json").data

        assert last["at"] == ctl("explain", "invoice-close", "--at", "02:00", "--json").data["at"]
        assert last["code"] != "not_in_rule"

    def test_a_manual_schedule_needs_no_time(self) -> None:
        old_schedule(kind="manual", cron="")

        assert ctl("explain", "invoice-close", "--json").data["code"] == "no_timetable"

    def test_json_has_these_keys(self) -> None:
        old_schedule(created_at=LONG_AGO, planned_from=LONG_AGO)

        answer = ctl("explain", "invoice-close", "--at", "2020-11-27T20:00Z", "--json")

        document = answer.data
        assert has_terms(document.pop("text"), ("Not scheduled", "02:00", "Asia/Jakarta"))
        assert document == {
            "version": 1,
            "verb": "explain",
            "key": "invoice-close",
            "timezone": "Asia/Jakarta",
            "at": "2020-11-27T20:00:00Z",
            "code": "not_in_rule",
            "run": None,
            "state": None,
            "reason": None,
            "facts": {
                "rule": "At 02:00 every day",
                "before": "2020-11-27T19:00:00Z",
                "after": "2020-11-28T19:00:00Z",
            },
        }

    @pytest.mark.parametrize(
        ("at", "error"),
        [
            ("yesterday", ("--at 'yesterday'", "not a date", "2027-03-12T06:00")),
            ("0001-01-01", ("--at '0001-01-01'", "1970", "2199")),
        ],
    )
    def test_an_invalid_time_is_refused(self, at: str, error: Terms) -> None:
        old_schedule(created_at=LONG_AGO, planned_from=LONG_AGO)

        answer = ctl("explain", "invoice-close", "--at", at)

        assert (answer.code, answer.out) == (2, "")
        assert has_terms(answer.error, error)

    def test_an_unknown_schedule_is_not_found(self) -> None:
        assert ctl("explain", "nope", "--at", "2020-11-28").code == 4


class TestThePage:
    def opened(self, client: Client, schedule: Schedule, at: str, *abilities: str) -> Any:
        client.force_login(make_user("view_schedule", *abilities, username="siti", is_staff=False))
        return client.get(reverse("distcron:explain", args=[schedule.pk]), {"at": at})

    def test_matches_the_command(self, client: Client) -> None:
        schedule = old_schedule(created_at=LONG_AGO, planned_from=LONG_AGO)

        answer = self.opened(client, schedule, "2020-11-28T03:00")

        assert answer.status_code == 200
        assert "not match “At 02:00" in answer.text

    def test_a_run_is_shown_with_permission_to_view_runs(self, client: Client) -> None:
        schedule = old_schedule()
        run = make_past_run(schedule, "succeeded", scheduled_at=NIGHT)

        answer = self.opened(client, schedule, "2026-11-28T02:00", "view_run")

        assert "The job completed successfully." in answer.text
        assert reverse("distcron:run", args=[run.pk]) in answer.text

    def test_a_run_is_hidden_without_permission(self, client: Client) -> None:
        schedule = old_schedule()
        make_past_run(schedule, "failed", reason="error", error="Boom", scheduled_at=NIGHT)

        answer = self.opened(client, schedule, "2026-11-28T02:00")

        assert "distcron.view_run" in answer.text
        assert "Boom" not in answer.text
        assert "Failed" not in answer.text

    def test_an_invalid_time_is_named(self, client: Client) -> None:
        answer = self.opened(client, old_schedule(), "yesterday")

        assert answer.status_code == 400
        assert has_terms(answer.text, ("&#x27;yesterday&#x27;", "not a date"))


class TestDispatcherRows:
    """With rows written by the real dispatcher, every scheduled time is explained."""

    @pytest.mark.tier("ci")
    def test_after_an_outage_each_time_is_explained_by_its_row(self) -> None:
        schedule = due_schedule(ago=1200, catchup_window_seconds=610)
        first = schedule.next_run_at
        assert first is not None
        created = first - timedelta(days=2)
        Schedule.objects.filter(pk=schedule.pk).update(created_at=created, planned_from=created)
        Member(MemoryLockBackend()).tick()

        minutes = [first + timedelta(minutes=number) for number in range(21)]
        answers = [explain_at(schedule, at, database_now()) for at in minutes]

        # 20 to 11 minutes ago is outside the window. Later times coalesce into the newest.
        assert [answer.code for answer in answers] == [
            *["skipped_misfire"] * 10,
            *["skipped_coalesced"] * 10,
            "running",
        ]
        assert [answer.at for answer in answers] == minutes


def test_five_questions_have_five_different_true_sentences() -> None:
    """Overlap, paused, misfire, node gap, rule mismatch."""
    now = NIGHT + timedelta(hours=3)
    schedule = old_schedule(cron="0 * * * *", next_run_at=NIGHT + timedelta(hours=4))
    hours = [NIGHT - timedelta(hours=ago) for ago in (4, 3, 2, 1)]
    make_node("web-1", state="left", started_at=CREATED, expires_at=hours[2])
    make_node("web-2", started_at=NIGHT, expires_at=FAR)
    make_past_run(
        schedule, "skipped", reason="overlap", scheduled_at=hours[0], details={"blocked_by": 1}
    )
    audited(schedule, "pause", hours[1] - timedelta(minutes=5), after={"state": "paused"})
    audited(schedule, "resume", hours[1] + timedelta(minutes=5), after={"state": "active"})
    make_past_run(schedule, "skipped", reason="misfire", scheduled_at=hours[2])
    make_past_run(schedule, "skipped", reason="misfire", scheduled_at=hours[3])

    found = [explain_at(schedule, at, now) for at in (*hours, NIGHT + timedelta(minutes=1))]

    assert [answer.code for answer in found] == [
        "skipped_overlap",
        "paused",
        "skipped_misfire",
        "skipped_misfire",
        "not_in_rule",
    ]
    assert len({answer.sentence for answer in found}) == 5
    assert "picked up" in found[2].sentence and "no node was running" in found[3].sentence
