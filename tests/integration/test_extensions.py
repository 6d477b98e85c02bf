"""The project in ``tests/compatibility/shop`` keeps working."""

import copy
import re
from datetime import UTC, date, datetime, time
from html import unescape
from itertools import cycle, product
from pathlib import Path

import pytest
from django.conf import settings as project_settings
from django.contrib.admin.utils import flatten
from django.http import QueryDict
from django.test import override_settings

from distcron_app.admin import actions
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.forms.repeat.controls import CONTROLS
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import Calendar, Run, Schedule
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.testing import run_due
from tests.compatibility.shop import hooks
from tests.compatibility.shop.admin import SITES, OwnPrefix, OwnSection, Trimmed
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.admin.form_data import inputs
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.urls("tests.compatibility.shop.urls")]
ci = pytest.mark.tier("ci")

FEW = "FewControls"
# The timings that are copied, and the sites whose pages cannot post all of them.
COPIED = ["quarterly", "holidays", "days", "once", "times", "before"]
FIXED_SITES = ["CronOnly", "Locked", "FixedOnceAdded", "Disabled"]
START = datetime(2025, 1, 6, 2, 7, tzinfo=UTC)
CYCLE = {
    "kind": "calendar",
    "cron": "",
    "calendar_date": date(2025, 1, 6),
    "calendar_time": time(9),
}
SECRET = {"job": "tests.call_api", "arguments": {"api_key": "hunter2x"}}
TIMINGS = {
    "daily": {"cron": "30 2 * * *"},
    "weekly": {"cron": "0 9 * * 1,4"},
    "monthly": {"cron": "0 9 1,15,L * *"},
    "quarterly": {"cron": "0 9 1 1,4,7,10 *"},
    "yearly": {"cron": "0 9 17 8 *"},
    "nth": {"cron": "0 9 * * 2#2"},
    "working": {"cron": "0 9 LW * *"},
    "holidays": {"cron": "0 9 1 * *", "calendar_action": "next"},
    "office": {"cron": "*/15 9-16 * * 1-5"},
    "hourly": {"cron": "7 * * * *"},
    "lines": {"cron": "0 2 * * *\n5 3 13 * 5"},
    "times": {"cron": "30 8 * * 1-5\n15 17 * * 1-5", "ends_at": START.replace(year=2090)},
    "before": {"cron": "0 9 L-3 * *", "ends_at": START.replace(year=2090), "max_runs": 9},
    "interval": {"kind": "interval", "cron": "", "interval_seconds": 420, "interval_anchor": START},
    "days": CYCLE | {"calendar_every": 10, "calendar_unit": "days"},
    "weeks": CYCLE | {"calendar_every": 2, "calendar_unit": "weeks"},
    "months": CYCLE | {"calendar_every": 3, "calendar_unit": "months"},
    "once": {"kind": "once", "cron": "", "run_at": START.replace(year=2090)},
    "manual": {"kind": "manual", "cron": ""},
}


@pytest.fixture(autouse=True, scope="module")
def _templates():

    templates = copy.deepcopy(project_settings.TEMPLATES)
    templates[0]["DIRS"].insert(0, Path(hooks.__file__).with_name("templates"))
    with override_settings(TEMPLATES=templates):
        yield


def timed(name, **values):
    if name == "holidays":
        values["calendar"] = Calendar.objects.create(
            name="Weekends", weekdays="6,7", timezone="Asia/Jakarta"
        )
    return make_schedule(name, **TIMINGS[name], **values)


def url(site, schedule=None):
    return f"/{site}/distcron/schedule/" + (f"{schedule.pk}/change/" if schedule else "add/")


def save(client, site, schedule=None, **values):
    page = url(site, schedule)
    answer = client.post(page, inputs(client.get(page).text) | values)
    assert answer.status_code == 302, (schedule, answer.context["errors"])
    return Schedule.objects.get(pk=schedule.pk) if schedule else Schedule.objects.latest("pk")


def assert_only_notes_change(client, site, schedule):
    before = Schedule.objects.values().get(pk=schedule.pk)
    assert before["state"] == "active"
    assert save(client, site, schedule, notes="Edited").upcoming(50) == schedule.upcoming(50)
    after = Schedule.objects.values().get(pk=schedule.pk)
    changed = {name for name in before if before[name] != after[name]}
    assert changed == {"notes", "version", "updated_at"}, schedule.key


@pytest.mark.parametrize("prefix", ["ours", "links-extra", "runs"])
def test_a_second_inline_is_saved_under_any_prefix(admin_client, monkeypatch, prefix):
    monkeypatch.setattr(OwnPrefix, "prefix", prefix)
    run = make_run(make_schedule())
    save(admin_client, "OwnPrefix", run.schedule, **{f"{prefix}-0-progress_message": "Checked"})
    assert Run.objects.get().progress_message == "Checked"


class TestLayouts:
    @ci
    @pytest.mark.parametrize("site", SITES)
    def test_each_form_of_schedule_keeps_its_next_runs(self, admin_client, site):
        for name in TIMINGS if site == FEW else size(["holidays"], full=TIMINGS):
            assert_only_notes_change(admin_client, site, timed(name, **SECRET))

    @pytest.mark.tier("scale")
    @pytest.mark.parametrize(
        "hidden",
        [
            "kind",
            *CONTROLS,
            "ends",
            "ends_at",
            "max_runs",
            "timezone",
            "calendar",
            "calendar_action",
        ],
    )
    def test_any_timing_field_can_be_left_out(self, admin_client, monkeypatch, hidden):
        monkeypatch.setattr(Trimmed, "hidden", [hidden])
        for name in TIMINGS:
            assert_only_notes_change(admin_client, "Trimmed", timed(name))

    @pytest.mark.tier("scale")
    @pytest.mark.parametrize("option", ["hidden", "exclude", "readonly_fields"])
    def test_any_field_can_be_hidden_or_read_only(self, admin_client, monkeypatch, option):
        usual = getattr(Trimmed, option) or ()
        for name in sorted(ScheduleForm.base_fields.keys() - {"notes"}):
            monkeypatch.setattr(Trimmed, option, (*usual, name))
            schedule = make_schedule(name, **TIMINGS["quarterly"], **SECRET, notify_on="failed")
            assert_only_notes_change(admin_client, "Trimmed", schedule)

    @ci
    @pytest.mark.parametrize(
        ("name", "site"),
        size(list(zip(COPIED, cycle(FIXED_SITES))), full=list(product(COPIED, FIXED_SITES))),
    )
    def test_save_as_new_copies_what_the_page_cannot_post(self, admin_client, settings, site, name):
        settings.TIME_ZONE = "UTC"
        schedule = timed(name, **SECRET, queue="reports")
        save(admin_client, site, schedule, _saveasnew="1")
        new = Schedule.objects.exclude(pk=schedule.pk).get()
        assert (new.arguments, new.queue) == (schedule.arguments, "reports")
        assert new.upcoming(50) == schedule.upcoming(50)

    @ci
    def test_a_layout_offers_the_choices_whose_fields_it_has(self, admin_client):
        kinds = re.findall(r'name="kind" value="(\w+)"', admin_client.get(url(FEW)).text)
        assert set(kinds) == {"days", "weeks", "months", "calendar", "cron", "manual"}
        new = {"name": "New", "job": "project.demo.heartbeat", "plain_at": "08:00", "plain_day": 3}
        added = save(admin_client, FEW, kind="months", **new)
        assert save(admin_client, FEW, added, plain_at="10:15").cron == "15 10 3 * *"

    @ci
    def test_a_suggested_fix_uses_the_controls_of_the_page(self, admin_client):
        page = url(FEW, make_schedule(cron="0 9 31 * *"))
        text = admin_client.get(page).text
        fix = unescape(re.search(r'name="_set" value="([^"]*kind=[^"]*)"', text)[1])
        assert (QueryDict(fix)["kind"], QueryDict(fix)["plain_day"]) == ("months", "0")

    @ci
    @pytest.mark.parametrize("position", [1, 9])
    def test_a_repeated_field_is_shown_where_the_project_put_it(
        self, admin_client, monkeypatch, position
    ):
        monkeypatch.setattr(OwnSection, "position", position)
        page = admin_client.get(url("OwnSection"))
        moved = {"starts_at", "backoff_jitter", "backoff_longest_seconds"}
        sections = page.context["adminform"].fieldsets
        shown = [title for title, each in sections for x in flatten(each["fields"]) if x in moved]
        assert shown == ["Ours"] * 3
        data = inputs(page.text) | {"name": "New", "job": "project.demo.heartbeat"}
        data["starts_at_date"][0], data["backoff_longest_seconds"][0] = "2090-06-15", "77"
        data["starts_at_time"][0] = data["plain_at"][0] = "09:00"
        answer = admin_client.post(url("OwnSection"), data)
        assert answer.status_code == 302, answer.context["errors"]
        added = Schedule.objects.get()
        assert (added.starts_at.year, added.backoff_longest_seconds) == (2090, 77)

    @ci
    def test_a_small_form_of_the_project(self, admin_client):
        new = {"name": "New", "job": "project.demo.heartbeat", "cron": "0 9 * * *"}
        added = save(admin_client, "CronOnly", **new, notes="See", ticket="7")
        assert (added.key, added.cron, added.notes) == ("new", "0 9 * * *", "See (7)")
        forged = {"kind": "days", "plain_at": "01:00", "timezone": "Asia/Tokyo"}
        assert save(admin_client, "CronOnly", added, **forged).upcoming(5) == added.upcoming(5)

    @pytest.mark.parametrize("site", ["CronOnly", "Locked"])
    def test_the_preview_uses_the_stored_values_of_missing_fields(self, admin_client, site):
        schedule = timed("holidays", max_runs=3)
        page = f"/{site}/distcron/schedule/preview/?schedule={schedule.pk}"
        data = inputs(admin_client.get(url(site, schedule)).text)
        rows = admin_client.post(page, data).context["preview"].rows
        assert [datetime.fromisoformat(row.at) for row in rows] == schedule.upcoming(10)

    @ci
    def test_read_only_arguments_are_masked(self, client, admin_client):
        schedule = timed("quarterly", **SECRET)
        in_code = timed("daily", **SECRET, defined_in="shop.jobs")
        client.force_login(make_user("view_schedule"))
        for page in (
            admin_client.get(url("Locked", schedule)),
            admin_client.get(url(FEW, in_code)),
            client.get(url(FEW, schedule)),
        ):
            assert "api_key" in page.text
            assert "hunter2x" not in page.text
        assert_only_notes_change(admin_client, "Locked", schedule)

    def test_the_system_checks_pass(self):
        assert [problem for site in SITES.values() for problem in site.check(None)] == []

    def test_a_list_can_link_an_added_column(self, admin_client):
        timed("daily", priority=1)
        page = admin_client.get("/CronOnly/distcron/schedule/?priority__gt=0")
        assert re.search(r'class="field-state_listed[^>]*><a ', page.text)


class TestPermissions:
    def act(self, client, name, *selected, **more):
        data = {
            "ids": ",".join(str(each.pk) for each in selected),
            "confirm": "yes",
            "reason": "Tidying up",
            "idempotency_key": "a-key-of-it",
            "timezone": "Asia/Tokyo",
            "agreed": "Asia/Tokyo",
        }
        return client.post(f"/Guarded/distcron/schedule/act/{name}/", data | more)

    def state(self, schedule):
        stored = Schedule.objects.filter(pk=schedule.pk).values().first()
        return stored, Run.objects.filter(schedule=schedule).count()

    @pytest.mark.parametrize(
        ("name", "tags"),
        [
            *((name, name) for name in ("run", "pause", "delete")),
            *(("resume", "pause"), ("zone", "change"), ("run", "view change")),
        ],
    )
    def test_an_action_skips_the_schedules_that_the_class_refuses(self, admin_client, name, tags):
        state = "paused" if name == "resume" else "active"
        kept, other = make_schedule(tags=tags, state=state), make_schedule(state=state)
        before = self.state(kept), self.state(other)
        assert self.act(admin_client, name, kept).status_code == 403
        assert self.act(admin_client, name, kept, other).status_code == 302
        assert self.state(kept) == before[0]
        assert self.state(other) != before[1]

    @pytest.mark.parametrize("name", ["backfill", "duplicate"])
    def test_a_method_can_refuse_all(self, admin_client, name):
        assert self.act(admin_client, name, make_schedule(), make_schedule()).status_code == 403

    def test_each_request_of_a_large_selection_is_checked(self, admin_client, monkeypatch):
        monkeypatch.setattr(actions, "_MAX_PER_REQUEST", 1)
        selected = [make_schedule(key, tags="" if key == "b" else "delete") for key in "abc"]
        answer = self.act(admin_client, "delete", *selected)
        while answer.status_code == 200:
            answer = self.act(admin_client, "delete", **answer.context["next_form"])
        assert sorted(Schedule.objects.values_list("key", flat=True)) == ["a", "c"]

    def test_export_needs_the_view_permission_for_each(self, admin_client):
        for tags, status in (("change", 200), ("view change", 403)):
            data = {"action": "export_selected", "_selected_action": make_schedule(tags=tags).pk}
            assert admin_client.post("/Guarded/distcron/schedule/", data).status_code == status

    @ci
    def test_pages_have_no_way_to_a_refused_action(self, admin_client):
        kept = make_schedule(tags="run change delete")
        for page in ("/Guarded/distcron/schedule/", url("Guarded", kept)):
            assert set(re.findall(r"/act/(\w+)/", admin_client.get(page).text)) == {"pause"}
        parent = save(admin_client, "Guarded", make_schedule(tags="run"), _runonce="1")
        assert not Run.objects.exists()
        link = {"links-0-event": "succeeded", "links-0-follower": kept.key}
        page = url("Guarded", parent)
        answer = admin_client.post(page, inputs(admin_client.get(page).text) | link)
        assert "permission to run" in answer.text


@ci
def test_templates(admin_client):
    timed("daily")
    assert re.search(r'id="shop-tile">\s*<\w', admin_client.get(f"/{FEW}/").text)
    assert re.search("<title>Shop: .*Daily", admin_client.get("/cron/schedules/").text, re.DOTALL)


@pytest.fixture
def events(monkeypatch):
    monkeypatch.setattr(hooks, "EVENTS", [])
    for signal, receiver in hooks.RECEIVERS.items():
        signal.connect(receiver)
    yield hooks.EVENTS
    for signal, receiver in hooks.RECEIVERS.items():
        signal.disconnect(receiver)


def test_middleware_and_signals(settings, events, django_capture_on_commit_callbacks):
    names = [f"{hooks.__name__}.{name}" for name in ("function_middleware", "ClassMiddleware")]
    settings.DISTCRON = settings.DISTCRON | {"JOB_MIDDLEWARE": names}
    schedule = timed("daily", job="tests.fail", auto_pause_after=1)
    with django_capture_on_commit_callbacks(execute=True):
        (run,) = run_due(schedule.next_run_at)
    assert events[:2] == [("before", {}), ("after", "failed", True)]
    assert set(events[2:]) == {("finished", run.pk, "failed"), ("paused", schedule.pk)}


def test_signals_of_a_dead_node(events, django_capture_on_commit_callbacks):
    node = make_node(heartbeat_age_seconds=600)
    run = make_run(state="running", node=node)
    with django_capture_on_commit_callbacks(execute=True):
        Sweeper(config=get_config(), clock=Clock()).sweep(make_node().pk, (), 600)
    assert set(events) == {("dead", node.pk), ("lost", run.pk)}
