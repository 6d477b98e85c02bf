"""Chains in the form, the dashboard, the CLI and explanations."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, ChainLink, ChainStart, Run, Schedule
from distcron_app.operations.pauses import pause, resume
from distcron_app.operations.runs import run_now
from distcron_app.queries.scheduling import forecast as outlook
from distcron_app.queries.time_explanations.explain import explain_time
from distcron_app.timetable.text import describe
from distcron_app.timetable.text.warnings import timetable_warnings
from tests.factories import make_manual_schedule, make_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

EDITS = ("distcron.view_schedule", "distcron.change_schedule")
RUNS = "distcron.run_schedule"


def signed_in(*permissions: str) -> Client:
    client = Client()
    client.force_login(make_user(*permissions, username="siti"))
    return client


def form(schedule: Schedule, *rows: dict[str, Any]) -> dict[str, Any]:
    """Return the form data; each row is a link, with its id if it is stored."""
    stored = sum("id" in row for row in rows)
    data = {
        "name": schedule.name,
        "key": schedule.key,
        "job": schedule.job,
        "arguments": "",
        "kind": schedule.kind,
        "cron": schedule.cron,
        "timezone": schedule.timezone,
        "delivery": schedule.delivery,
        "seen_version": schedule.version,
        "links-TOTAL_FORMS": len(rows),
        "links-INITIAL_FORMS": stored,
    }
    for number, row in enumerate(rows):
        data |= {f"links-{number}-{name}": value for name, value in row.items()}
    return data


def post(client: Client, schedule: Schedule, *rows: dict[str, Any]) -> Any:
    url = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    return client.post(url, form(schedule, *rows))


def errors(answer: Any) -> list[str]:
    formset = answer.context["inline_admin_formsets"][0].formset
    return [str(text) for row in formset.errors for found in row.values() for text in found] + list(
        formset.non_form_errors()
    )


def links() -> list[tuple[str, str, str]]:
    rows = ChainLink.objects.values_list("schedule__key", "event", "follower__key")
    return list(rows.order_by("pk"))


class TestTheForm:
    """Links are inline rows in the form of the triggering schedule."""

    @pytest.mark.tier("ci")
    def test_adding_changing_and_removing_is_audited(self) -> None:
        client, a, _b, _c = (
            signed_in(*EDITS, RUNS),
            *(make_manual_schedule(key=key) for key in "abc"),
        )
        new = {"event": "succeeded", "follower": "b"}
        assert post(client, a, new).status_code == 302
        assert links() == [("a", "succeeded", "b")]
        stored = {"id": ChainLink.objects.get().pk, "event": "failed", "follower": "c"}
        assert post(client, a, stored).status_code == 302
        assert links() == [("a", "failed", "c")]
        assert post(client, a, stored | {"DELETE": "on"}).status_code == 302
        assert links() == []
        entries = AuditEntry.objects.filter(object_id=a.pk).order_by("pk")
        assert [(each.actor, each.verb, each.before, each.after) for each in entries] == [
            ("siti", "change", {"links": []}, {"links": ["succeeded → b"]}),
            ("siti", "change", {"links": ["succeeded → b"]}, {"links": ["failed → c"]}),
            ("siti", "change", {"links": ["failed → c"]}, {"links": []}),
        ]

    @pytest.mark.tier("ci")
    def test_the_page_shows_both_directions(self) -> None:
        client, a, b = (
            signed_in(*EDITS),
            make_manual_schedule(key="a"),
            make_manual_schedule(key="b"),
        )
        ChainLink.objects.create(schedule=a, event="failed", follower=b)
        page = client.get(reverse("admin:distcron_schedule_change", args=[a.pk])).text
        assert 'name="links-0-follower" value="b"' in page
        page = client.get(reverse("admin:distcron_schedule_change", args=[b.pk])).text
        assert "or is lost</li>" in page
        assert ">a</a>" in page

    def test_view_only_user_changes_nothing(self) -> None:
        client, a, _b = (
            signed_in("distcron.view_schedule"),
            make_manual_schedule(key="a"),
            make_manual_schedule(key="b"),
        )
        answer = post(client, a, {"event": "succeeded", "follower": "b"})
        assert answer.status_code == 403
        assert links() == []

    @pytest.mark.tier("ci")
    def test_the_follower_must_be_one_that_the_user_may_run(self) -> None:
        client, a, _b = (
            signed_in(*EDITS),
            make_manual_schedule(key="a"),
            make_manual_schedule(key="b"),
        )
        answer = post(client, a, {"event": "succeeded", "follower": "b"})
        assert errors(answer) == [f"You need the permission {RUNS} to trigger “b”."]
        assert links() == []

    @pytest.mark.tier("ci")
    def test_the_permission_of_the_followers_job_is_needed_as_well(self) -> None:
        client, a = signed_in(*EDITS, RUNS), make_manual_schedule(key="a")
        make_manual_schedule(key="b", job="tests.call_api", arguments={"api_key": "x"})
        answer = post(client, a, {"event": "succeeded", "follower": "b"})
        (error,) = errors(answer)
        assert "auth.view_group" in error and "“b”" in error

    def test_another_users_link_may_stay_and_may_be_removed(self) -> None:
        client, a, b = (
            signed_in(*EDITS),
            make_manual_schedule(key="a"),
            make_manual_schedule(key="b"),
        )
        stored = ChainLink.objects.create(schedule=a, event="failed", follower=b)
        row = {"id": stored.pk, "event": "failed", "follower": "b"}
        assert post(client, a, row).status_code == 302
        assert links() == [("a", "failed", "b")]
        assert post(client, a, row | {"DELETE": "on"}).status_code == 302
        assert links() == []

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("rows", "problem"),
        [
            (["x"], ("No schedule", "“x”")),
            (["a"], "cycle: a → a."),
            (["c", "b"], "cycle: a → b → a."),
            (["c", "c"], ("duplicate", "event and follower")),
        ],
    )
    def test_invalid_links_are_refused(self, rows: Sequence[str], problem: Terms) -> None:
        client, a, b, _c = (
            signed_in(*EDITS, RUNS),
            *(make_manual_schedule(key=key) for key in "abc"),
        )
        ChainLink.objects.create(schedule=b, event="failed", follower=a)
        answer = post(client, a, *({"event": "succeeded", "follower": key} for key in rows))
        assert answer.status_code == 200
        assert any(has_terms(text, problem) for text in errors(answer)), errors(answer)
        assert links() == [("b", "failed", "a")]

    def test_the_links_of_a_schedule_in_code_are_shown_and_not_edited(self) -> None:
        client, a, b = (
            signed_in(*EDITS, RUNS),
            make_manual_schedule(key="a"),
            make_manual_schedule(key="b"),
        )
        ChainLink.objects.create(schedule=a, event="failed", follower=b)
        Schedule.objects.filter(pk=a.pk).update(defined_in="shop.jobs:1")
        page = client.get(reverse("admin:distcron_schedule_change", args=[a.pk])).text
        assert "fails or is lost" in page
        assert 'name="links-0-follower"' not in page
        post(client, a, {"event": "succeeded", "follower": "b"})
        assert links() == [("a", "failed", "b")]

    def test_a_form_without_links_keeps_them(self) -> None:
        client, a, b = (
            signed_in(*EDITS),
            make_manual_schedule(key="a"),
            make_manual_schedule(key="b"),
        )
        ChainLink.objects.create(schedule=a, event="failed", follower=b)
        data = {name: value for name, value in form(a).items() if not name.startswith("links-")}
        url = reverse("admin:distcron_schedule_change", args=[a.pk])
        assert client.post(url, data).status_code == 302
        assert links() == [("a", "failed", "b")]

    def test_a_deleted_schedule_takes_its_links_along(self) -> None:
        client = signed_in(*EDITS, "distcron.delete_schedule")
        a, b = make_manual_schedule(key="a"), make_manual_schedule(key="b")
        ChainLink.objects.create(schedule=a, event="failed", follower=b)
        sent = {"ids": a.pk, "reason": "not needed", "confirm": "1", "idempotency_key": "k" * 32}
        client.post(reverse("admin:distcron_schedule_act", args=["delete"]), sent)
        assert links() == []
        entry = AuditEntry.objects.get(verb="delete")
        assert (entry.before or {})["links"] == ["failed → b"]


def started_child(parent: Schedule, child: Schedule) -> tuple[Run, Run]:
    """Return a run that succeeded and the one that it has started."""
    first = make_run(schedule=parent, scheduled_at=database_now().replace(microsecond=0))
    second = make_run(
        schedule=child, state="queued", trigger="chain", parent=first, due_at=database_now()
    )
    ChainStart.objects.create(
        run=second,
        parent=first,
        attempt=1,
        schedule=child,
        parent_key=parent.key,
        state="succeeded",
        scheduled_at=first.scheduled_at,
        depth=1,
    )
    return first, second


class TestThePages:
    """Links between a run and the runs that it triggered."""

    @pytest.mark.tier("ci")
    def test_a_schedule_shows_its_followers_and_triggers(self, admin_client: Client) -> None:
        a, b = make_manual_schedule(name="Load & clean"), make_manual_schedule(name="Report")
        ChainLink.objects.create(schedule=a, event="succeeded", follower=b)
        page = " ".join(admin_client.get(a.get_absolute_url()).text.split())
        assert "Triggers</dt>" in page
        assert "Report</bdi></a>" in page
        assert "when a run succeeds" in page
        page = " ".join(admin_client.get(b.get_absolute_url()).text.split())
        assert "Triggered by</dt>" in page
        assert "Load &amp; clean</bdi></a>" in page

    def test_the_runs_name_each_other(self, admin_client: Client) -> None:
        first, second = started_child(
            make_manual_schedule(key="load"), make_manual_schedule(name="Report")
        )
        page = admin_client.get(second.get_absolute_url()).text
        words = f"Triggered by run {first.pk} of “load”, which succeeded."
        assert words in page
        assert first.get_absolute_url() in page
        page = admin_client.get(first.get_absolute_url()).text
        assert "Triggered runs" in page
        assert second.get_absolute_url() in page

    def test_the_list_of_runs_can_be_narrowed_to_them(self, admin_client: Client) -> None:
        first, second = started_child(make_manual_schedule(), make_manual_schedule())
        page = admin_client.get(reverse("distcron:runs") + "?trigger=chain").text
        assert second.get_absolute_url() in page
        assert first.get_absolute_url() not in page

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("reason", "words"),
        [
            ("invalid", ("Skipped:", "invalid")),
            ("chain_depth", "chain depth"),
            ("paused", ("Skipped:", "paused")),
        ],
    )
    def test_why_a_follower_was_skipped(
        self, admin_client: Client, reason: str, words: Terms
    ) -> None:
        _first, second = started_child(make_manual_schedule(), make_manual_schedule())
        Run.objects.filter(pk=second.pk).update(state="skipped", reason=reason)
        assert has_terms(admin_client.get(second.get_absolute_url()).text, words)


class TestManualSchedule:
    """A schedule that runs only manually or after another one."""

    def test_it_can_be_added_and_is_active(self) -> None:
        client = signed_in("distcron.add_schedule", "distcron.view_schedule")
        data = form(Schedule(name="Report", key="report", job="project.demo.heartbeat"))
        data |= {"kind": "manual", "timezone": "Asia/Jakarta"}
        answer = client.post(reverse("admin:distcron_schedule_add"), data)
        assert answer.status_code == 302
        schedule = Schedule.objects.get()
        assert (schedule.state, schedule.next_run_at) == ("active", None)

    def test_it_stays_active_when_its_timing_is_removed_and_restored(self) -> None:
        schedule = make_schedule()
        schedule.kind = "manual"
        schedule.save()
        assert (schedule.state, schedule.next_run_at) == ("active", None)
        schedule.kind = "cron"
        schedule.save()
        assert schedule.next_run_at is not None

    def test_a_resumed_one_is_active_and_leaves_no_row(self) -> None:
        schedule = make_manual_schedule()
        pause([schedule], reason="x", actor="siti", via="cli")
        schedule.refresh_from_db()
        resume([schedule], actor="siti", via="cli")
        schedule.refresh_from_db()
        assert (schedule.state, schedule.next_run_at) == ("active", None)
        assert not Run.objects.exists()

    def test_it_runs_manually(self) -> None:
        assert run_now(make_manual_schedule(), actor="siti", via="cli").state == "queued"

    def test_words_marks_and_forecast(self) -> None:
        schedule = make_manual_schedule()
        schedule.full_clean()
        assert schedule.in_words() == "Manually or after another schedule"
        assert describe(schedule.timetable()) == schedule.in_words()
        assert timetable_warnings(schedule.timetable(), after=database_now()) == []
        forecast = outlook.build_forecast(database_now())
        assert (forecast.schedules, forecast.total) == (0, 0)

    def test_the_preview_says_so(self) -> None:
        schedule, client = make_manual_schedule(), signed_in(*EDITS)
        answer = client.post(
            reverse("admin:distcron_schedule_preview"),
            form(schedule) | {"kind": "manual", "csrfmiddlewaretoken": ""},
            query_params={"schedule": str(schedule.pk)},
        )
        assert "Only manually" in answer.text
        assert "No scheduled times" not in answer.text

    @pytest.mark.tier("ci")
    def test_pages_show_a_dash(self, admin_client: Client) -> None:
        schedule = make_manual_schedule()
        page = admin_client.get(schedule.get_absolute_url()).text
        assert "only when triggered" in page
        page = admin_client.get(reverse("admin:distcron_schedule_changelist")).text
        assert 'class="field-next_run_listed">–</td>' in page

    def test_the_command_line(self) -> None:
        a, b = make_manual_schedule(key="a"), make_manual_schedule(key="b")
        ChainLink.objects.create(schedule=a, event="succeeded", follower=b)
        first, second = ctl("list", "--json").data["schedules"]
        assert first["starts"] == [{"event": "succeeded", "key": "b"}]
        assert second["started_by"] == [{"event": "succeeded", "key": "a"}]
        assert (first["kind"], first["rule"], first["next_run_at"]) == ("manual", "", None)
        assert "succeeded → b" in ctl("list", "--wide").out
        assert "only when triggered" in ctl("next", "a").out + ctl("next", "a").error

    def test_why_it_did_not_run_at_a_time(self) -> None:
        schedule = make_manual_schedule()
        Schedule.objects.filter(pk=schedule.pk).update(created_at="2020-01-01T00:00:00Z")
        schedule.refresh_from_db()
        at = database_now() + timedelta(hours=1)
        answer = explain_time(schedule, at, now=database_now())
        assert answer.code == "no_timetable"
        assert "manually" in answer.sentence

    def test_why_it_ran_at_the_scheduled_time_of_its_parent(self) -> None:
        first, second = started_child(make_manual_schedule(key="load"), make_manual_schedule())
        assert first.scheduled_at is not None and second.schedule is not None
        answer = explain_time(second.schedule, first.scheduled_at, now=database_now())
        assert answer.run == second
        facts = {fact.code: fact.value for fact in answer.facts}
        assert facts["parent"] == first.pk
        assert facts["started_by"] == (f"Triggered by run {first.pk} of “load”, which succeeded.")
        at = first.scheduled_at.isoformat()
        assert ctl("explain", second.schedule.key, "--at", at, "--json").data["code"] == "queued"

    def test_an_unknown_kind_is_refused(self) -> None:
        with pytest.raises(ValidationError, match="kind"):
            make_schedule_unsaved("by hand").full_clean()


def make_schedule_unsaved(kind: str) -> Schedule:
    return Schedule(key="x", name="x", job="project.demo.heartbeat", kind=kind, timezone="UTC")
