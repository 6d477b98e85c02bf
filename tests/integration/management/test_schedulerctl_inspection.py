"""The list, next, nodes, locks and status subcommands."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from django.test import override_settings

from distcron_app import __version__
from distcron_app.database.instants import database_now
from distcron_app.locks.levels import get_backend
from distcron_app.models import Schedule
from tests.factories import make_invoice_schedule, make_node, make_past_run
from tests.integration.schedulerctl import FAR, ctl
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

RULE = ("30 2 * * *", "--tz", "America/New_York", "--from", "2027-03-13")


@pytest.fixture
def memory_locks() -> Iterator[None]:
    with override_settings(DISTCRON={"LOCK_BACKEND": "memory"}):
        yield


@pytest.fixture
def no_redis() -> Iterator[None]:
    cache = {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://127.0.0.1:1/0",  # a closed port
        "OPTIONS": {"SOCKET_TIMEOUT": 0.2, "SOCKET_CONNECT_TIMEOUT": 0.2},
    }
    with override_settings(CACHES={"distcron": cache}, DISTCRON={"LOCK_BACKEND": "redis"}):
        yield


class TestList:
    def test_without_schedules_shows_a_hint(self) -> None:
        answer = ctl("list")

        assert answer.out == ""
        assert "schedulerctl add" in answer.error and "schedulerctl next" in answer.error

    def test_shows_state_words_outcome_and_next(self) -> None:
        schedule = make_invoice_schedule()
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=FAR)
        make_past_run(schedule, "succeeded")

        header, row = ctl("list").lines

        assert header.split() == ["STATE", "KEY", "WHEN", "LAST", "NEXT", "IN", "P50", "STREAK"]
        assert row.startswith(
            "● active  invoice-close  At 02:00 every day  ✔ succeeded 5 min ago  "
            "Sun 01 Jan 2090 07:00 WIB  in "
        )

    def test_the_last_outcome_is_a_day_ago_whatever_the_hours(self) -> None:
        finished_at = database_now() - timedelta(days=1, hours=2)
        make_past_run(make_invoice_schedule(), "succeeded", finished_at=finished_at)

        assert "✔ succeeded 1 day ago  " in ctl("list").out

    def test_times_can_be_shown_in_utc(self) -> None:
        Schedule.objects.filter(pk=make_invoice_schedule().pk).update(next_run_at=FAR)

        assert "Sun 01 Jan 2090 00:00 UTC  in " in ctl("list", "--utc").out

    def test_a_schedule_whose_last_outcome_is_failed_is_failing(self) -> None:
        make_past_run(make_invoice_schedule("good"), "succeeded")
        bad = make_invoice_schedule("bad")
        make_past_run(bad, "failed", error="Boom")
        make_past_run(bad, "skipped")

        answer = ctl("list", "--failing", "--no-header")

        assert [line.split()[:3] for line in answer.lines] == [["✖", "failing", "bad"]]
        assert "1 of 2" in answer.error
        assert "failing" in answer.error
        assert "schedulerctl show bad" in answer.error

    def test_a_schedule_with_an_active_run_is_running(self) -> None:
        make_past_run(make_invoice_schedule(), "running")

        assert ctl("list", "--no-header").out.startswith("▶ running  invoice-close")

    def test_filters_by_the_word_that_the_table_shows(self) -> None:
        make_invoice_schedule(
            "over", kind="once", cron="", run_at=database_now() - timedelta(days=1)
        )
        make_invoice_schedule("on")

        answer = ctl("list", "--state", "finished", "--no-header")

        assert [line.split()[:3] for line in answer.lines] == [["■", "finished", "over"]]

    def test_filters_by_part_of_the_job_name(self) -> None:
        make_invoice_schedule("one")
        make_invoice_schedule("two", job="project.demo.heartbeat", arguments={})

        answer = ctl("list", "--job", "heart", "--json")

        assert [each["key"] for each in answer.data["schedules"]] == ["two"]

    def test_json_has_these_keys(self) -> None:
        schedule = make_invoice_schedule()
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=FAR)
        run = make_past_run(schedule, "failed", reason="error", error="Boom", finished_at=FAR)

        assert ctl("list", "--json").data == {
            "version": 1,
            "verb": "list",
            "schedules": [
                {
                    "key": "invoice-close",
                    "name": "invoice-close",
                    "job": "project.demo.invoice_close",
                    "command_line": None,
                    "state": "active",
                    "state_reason": "",
                    "state_by": "",
                    "paused_until": None,
                    "runs_here": True,
                    "effective_environments": [],
                    "failing": True,
                    "queue": "default",
                    "priority": 0,
                    "kind": "cron",
                    "rule": "0 2 * * *",
                    "defined_in": "",
                    "left_code_at": None,
                    "next_effective_run_at": "2090-01-01T00:00:00Z",
                    "overridden": [],
                    "timezone": "Asia/Jakarta",
                    "words": "At 02:00 every day",
                    "next_run_at": "2090-01-01T00:00:00Z",
                    "active_run_id": None,
                    "dropped_run_id": None,
                    "over_limit_at": None,
                    "starts": [],
                    "started_by": [],
                    "lost_parent": None,
                    "median_seconds": None,
                    "failures_in_a_row": 1,
                    "last_outcome": {
                        "run": run.pk,
                        "state": "failed",
                        "reason": "error",
                        "finished_at": "2090-01-01T00:00:00Z",
                        "error": "Boom",
                        "logged_error_count": 0,
                    },
                }
            ],
        }

    def test_json_keys_and_states_are_not_translated(self) -> None:
        make_invoice_schedule()

        (there,) = ctl("list", "--json", "--lang", "id").data["schedules"]

        assert list(there) == list(ctl("list", "--json").data["schedules"][0])
        assert (there["state"], there["kind"]) == ("active", "cron")

    def test_costs_the_same_queries_for_any_number_of_schedules(
        self, django_assert_num_queries: object
    ) -> None:
        for number in range(7):
            make_past_run(make_invoice_schedule(f"s{number}"), "succeeded")

        with django_assert_num_queries(12):  # type: ignore[operator]
            ctl("list")

    def test_an_escape_sequence_in_a_reason_is_not_sent_to_the_terminal(self) -> None:
        make_invoice_schedule(state="paused", state_reason="a\x1b[31mb")

        assert "a\\x1b[31mb" in ctl("list", "--wide").out

    def test_a_stream_without_utf8_gets_ascii_symbols(self) -> None:
        make_invoice_schedule(state="paused", state_reason="naïve 日")

        answer = ctl("list", "--wide", "--no-header", encoding="ascii")

        assert answer.out.startswith("= paused  invoice-close")
        assert answer.out.rstrip().endswith("na\\xefve \\u65e5")


class TestNext:
    def test_shows_zone_utc_distance_and_the_gap(self) -> None:
        lines = ctl("next", *RULE, "-n", "2").lines

        assert lines[0] == "At 02:30 every day (America/New_York)"
        assert lines[1].startswith("  Sat 13 Mar 2027 02:30 EST  07:30 UTC  ")
        assert lines[2].startswith("  Sun 14 Mar 2027 03:00 EDT  07:00 UTC  ")
        assert "⚠ 02:30" in lines[2] and "at 03:00" in lines[2]

    def test_json_has_these_keys(self) -> None:
        document = ctl("next", *RULE, "-n", "2", "--json").data

        note = document["occurrences"][1].pop("note")
        assert has_terms(note, ("02:30", "14 March 2027", "America/New_York", "03:00"))
        assert document == {
            "version": 1,
            "verb": "next",
            "key": None,
            "rule": "30 2 * * *",
            "timezone": "America/New_York",
            "words": "At 02:30 every day",
            "state": None,
            "spread_seconds": 0,
            "runs_planned": 0,
            "max_runs": None,
            "marks": [],
            "occurrences": [
                {
                    "scheduled_at": "2027-03-13T07:30:00Z",
                    "due_at": "2027-03-13T07:30:00Z",
                    "local": "2027-03-13T02:30:00-05:00",
                    "clock_change": None,
                    "wall": None,
                    "marks": [],
                    "note": "",
                    "excluded": "",
                },
                {
                    "scheduled_at": "2027-03-14T07:00:00Z",
                    "due_at": "2027-03-14T07:00:00Z",
                    "local": "2027-03-14T03:00:00-04:00",
                    "clock_change": "gap",
                    "wall": "2027-03-14T02:30:00",
                    "marks": ["gap"],
                    "excluded": "",
                },
            ],
        }

    def test_a_repeated_wall_time_is_marked_as_fold(self) -> None:
        answer = ctl(
            "next", "30 1 * * *", "--tz", "America/New_York", "--from", "2027-11-07", "--json"
        )

        first, second = answer.data["occurrences"][:2]
        assert (first["scheduled_at"], first["clock_change"]) == ("2027-11-07T05:30:00Z", "fold")
        assert second["scheduled_at"] == "2027-11-08T06:30:00Z"

    def test_weekday_names_follow_the_language(self) -> None:
        assert "  Sab 13 Mar 2027 02:30 EST" in ctl("next", *RULE, "-n", "1", "--lang", "id").out

    def test_a_start_with_an_offset_is_that_scheduled_time(self) -> None:
        answer = ctl(
            "next", "0 * * * *", "--tz", "UTC", "--from", "2027-01-01T00:00+07:00", "-n1", "--json"
        )

        assert answer.data["occurrences"][0]["scheduled_at"] == "2026-12-31T17:00:00Z"

    def test_a_key_names_a_schedule_with_its_own_bounds(self) -> None:
        make_invoice_schedule(ends_at=FAR)

        answer = ctl("next", "invoice-close", "--from", "2089-12-31", "--json")

        assert [each["scheduled_at"] for each in answer.data["occurrences"]] == [
            "2089-12-30T19:00:00Z",
            "2089-12-31T19:00:00Z",
        ]

    def test_a_paused_schedule_says_that_nothing_runs(self) -> None:
        make_invoice_schedule(state="paused")

        answer = ctl("next", "invoice-close")

        assert "paused" in answer.error
        assert len(answer.lines) == 6

    @pytest.mark.parametrize(
        ("words", "code", "error"),
        [
            (["0 25 * * *"], 2, ("Hour '25'", "0 to 23")),
            (["0 0 30 2 *"], 2, ("months", "day 30")),
            (["@daily", "--tz", "Asia/Jakata"], 2, "Did you mean Asia/Jakarta?"),
            (["@daily", "--from", "soon"], 2, ("--from 'soon'", "not a date")),
            (["@daily", "-n", "0"], 1, "1 to 1000, got '0'"),
            (["@daily", "--lang", "xx"], 2, "--lang 'xx'"),
        ],
    )
    def test_rejects_invalid_input(self, words: list[str], code: int, error: Terms) -> None:
        answer = ctl("next", *words)

        assert has_terms(answer.error, error)
        # Parser errors only exit with 2 when the command is run from a shell.
        assert (answer.code, answer.out) == (code, "")

    def test_an_unknown_key_names_the_nearest(self) -> None:
        make_invoice_schedule()

        answer = ctl("next", "invoice-clos")

        assert answer.code == 4
        assert "'invoice-clos'" in answer.error and "invoice-close" in answer.error


class TestNodes:
    def test_without_a_node_the_exit_code_is_1(self) -> None:
        answer = ctl("nodes")

        assert answer.code == 1
        assert "manage.py runscheduler" in answer.error

    @pytest.mark.usefixtures("frozen_clock")
    def test_state_is_computed_from_heartbeat_and_lease(self) -> None:
        make_node("a", heartbeat_age_seconds=1, lease_seconds=15)
        make_node("b", heartbeat_age_seconds=9, lease_seconds=15)
        make_node("c", heartbeat_age_seconds=60, lease_seconds=15)
        make_node("d", state="draining")
        make_node("e", state="left")

        answer = ctl("nodes", "--json")

        assert [(each["name"], each["state"]) for each in answer.data["nodes"]] == [
            ("a", "alive"),
            ("b", "suspect"),
            ("c", "dead"),
            ("d", "draining"),
        ]
        assert answer.code == 0

    def test_all_includes_nodes_that_left_or_died(self) -> None:
        make_node("e", state="left")
        make_node("f", state="dead")

        answer = ctl("nodes", "--all", "--no-header")

        assert [line.split()[:3] for line in answer.lines] == [
            ["■", "stopped", "e"],
            ["✖", "dead", "f"],
        ]
        assert answer.code == 1

    @pytest.mark.usefixtures("frozen_clock")
    def test_shows_process_lag_slots_clock_and_alert(self) -> None:
        make_node(
            "web-1",
            heartbeat_age_seconds=1,
            host="app-1",
            pid=3990,
            slots=16,
            running=3,
            tick_lag_ms=12,
            clock_offset_ms=-11,
            alert="redis away",
        )

        assert ctl("nodes", "--no-header").out == (
            f"✔ alive  web-1  app-1:3990  {__version__}  1 s ago  "
            "12 ms  3/16  all  -11 ms  redis away\n"
        )

    def test_json_has_these_keys(self) -> None:
        started_at = datetime(2026, 1, 2, 3, 4, tzinfo=UTC)
        node = make_node(
            "web-1",
            heartbeat_age_seconds=1,
            host="app-1",
            pid=3990,
            slots=16,
            started_at=started_at,
        )

        (facts,) = ctl("nodes", "--json").data["nodes"]

        assert facts.pop("heartbeat_age_seconds") >= 1.0
        assert facts.pop("heartbeat_at") < facts.pop("expires_at")
        assert facts.pop("wakes_at") is None
        assert facts == {
            "id": str(node.id),
            "name": "web-1",
            "state": "alive",
            "host": "app-1",
            "pid": 3990,
            "version": __version__,
            "release": "",
            "zone_data": "",
            "started_at": "2026-01-02T03:04:00Z",
            "hot_restart": False,
            "retired_at": None,
            "finishing": [],
            "tick_lag_ms": 0,
            "running": 0,
            "running_tasks": 0,
            "slots": 16,
            "queues": [],
            "paused": False,
            "celery": False,
            "clock_offset_ms": 0,
            "alert": "",
        }


@pytest.mark.usefixtures("memory_locks")
class TestLocks:
    @pytest.mark.usefixtures("frozen_clock")
    def test_a_lock_whose_run_is_alive_is_healthy(self) -> None:
        schedule = make_invoice_schedule()
        run = make_past_run(
            schedule, "running", node=make_node("web-1"), fencing_token=7, owner_token="f" * 32
        )
        get_backend().acquire({f"schedule:{schedule.pk}": "f" * 32}, 60_000)

        document = ctl("locks", "--json").data

        (facts,) = document["locks"]
        assert facts.pop("ttl_ms") == 60_000
        assert facts.pop("holder") != ""
        assert has_terms(facts.pop("why"), ("is active", "is alive"))
        # Further details differ between backends.
        assert facts.keys() >= {"granted_ms", "age_ms", "renewals"}
        for name in ("granted_ms", "age_ms", "renewals"):
            del facts[name]
        assert facts == {
            "name": f"schedule:{schedule.pk}",
            "level": "standard",
            "schedule": "invoice-close",
            "job_schedule": None,
            "concurrency_key": "",
            "owner_token": "f" * 32,
            "node": "web-1",
            "node_state": "alive",
            "run": run.pk,
            "fencing_token": 7,
            "verdict": "healthy",
        }
        assert {name: document[name] for name in ("version", "verb", "backend")} == {
            "version": 1,
            "verb": "locks",
            "backend": "memory",
        }

    @pytest.mark.parametrize(
        ("heartbeat_age_seconds", "owner_token"), [(60, "f" * 32), (1, "a" * 32)]
    )
    def test_a_lock_of_a_dead_node_or_another_owner_expires_by_itself(
        self, heartbeat_age_seconds: float, owner_token: str
    ) -> None:
        schedule = make_invoice_schedule()
        node = make_node("web-1", heartbeat_age_seconds=heartbeat_age_seconds, lease_seconds=15)
        make_past_run(schedule, "running", node=node, owner_token="f" * 32)
        get_backend().acquire({f"schedule:{schedule.pk}": owner_token}, 60_000)

        assert ctl("locks", "--no-header").out.rstrip().endswith("○ expiring")

    def test_a_lock_of_a_foreign_name_has_no_schedule(self) -> None:
        get_backend().acquire({"schedule:99999999999999999999": "f" * 32}, 60_000)

        (facts,) = ctl("locks", "--json").data["locks"]

        assert (facts["schedule"], facts["run"], facts["verdict"]) == (None, None, "expires")

    def test_without_locks_says_which_backend_was_asked(self) -> None:
        answer = ctl("locks")

        assert (answer.code, answer.out) == (0, "")
        assert has_terms(answer.error, ("No locks", "memory"))


@pytest.mark.usefixtures("memory_locks")
class TestStatus:
    def test_healthy_status_exits_with_0(self) -> None:
        make_invoice_schedule()
        make_node("web-1")

        answer = ctl("status")

        assert (answer.code, answer.error) == (0, "")
        assert "✔ ok  nodes           1 alive\n" in answer.out
        assert "✔ ok  schedules       1 active\n" in answer.out

    def test_json_has_these_keys(self) -> None:
        make_invoice_schedule()
        make_invoice_schedule("off", state="paused")
        make_past_run(make_invoice_schedule("bad"), "failed")
        make_past_run(make_invoice_schedule("busy"), "running", node=make_node("web-1"))

        document = ctl("status", "--json").data

        assert document.pop("at").endswith("Z")
        assert document["database"].pop("ping_ms") >= 0
        assert set(document.pop("database")) == {"name"}
        assert document["locks"].pop("ping_ms") >= 0
        assert document == {
            "version": 1,
            "verb": "status",
            "distcron": __version__,
            "healthy": False,
            "scheduler_healthy": True,
            "scheduler_problems": [],
            "problems": ["failing schedules: 1"],
            "checks": {
                "locks_unavailable": 0,
                "no_nodes": 0,
                "invalid": 0,
                "overdue": 0,
                "blocked": 0,
                "failing": 1,
                "stuck_locks": 0,
                "undelivered": 0,
                "all_paused": 0,
                "cannot_alert": 0,
                "worker_faults": 0,
                "copied_work": 0,
            },
            "warnings": [],
            "locks": {"backend": "memory", "answers": True, "problem": ""},
            "nodes": {"alive": 1, "suspect": 0},
            "schedules": {"active": 3, "paused": 1, "exhausted": 0, "invalid": 0},
            "overdue": 0,
            "running": 1,
            "over_limit": 0,
            "queued": 0,
            "lost_24h": 0,
            "failed_24h": 1,
            "maintenance": False,
        }

    def test_no_node_overdue_and_lost_are_problems(self) -> None:
        schedule = make_invoice_schedule()
        make_past_run(schedule, "lost")
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at="2020-01-01T00:00:00Z")

        answer = ctl("status")

        assert answer.code == 1
        assert "no node" in answer.error
        assert "overdue schedules: 1" in answer.error
        assert "failing schedules: 1" in answer.error

    def test_a_lost_run_is_not_a_problem_after_a_success(self) -> None:
        make_node("web-1")
        schedule = make_invoice_schedule()
        make_past_run(schedule, "lost")
        make_past_run(schedule, "succeeded")

        assert ctl("status").code == 0


@pytest.mark.usefixtures("no_redis")
class TestWithoutRedis:
    def test_locks_exits_with_6(self) -> None:
        answer = ctl("locks")

        assert (answer.code, answer.out) == (6, "")
        assert answer.error.startswith("Lock backend 'redis': unavailable")

    def test_status_shows_the_rest_and_exits_with_6(self) -> None:
        make_node("web-1")

        answer = ctl("status", "--json")

        assert answer.code == 6
        assert answer.data["locks"]["answers"] is False
        assert answer.data["nodes"]["alive"] == 1

    def test_list_next_and_nodes_need_no_redis(self) -> None:
        make_invoice_schedule()
        make_node("web-1")

        codes = [ctl(*words).code for words in (["list"], ["next", "invoice-close"], ["nodes"])]

        assert codes == [0, 0, 0]
