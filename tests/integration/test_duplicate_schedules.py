"""Whatever creates a second schedule for the same work names the first, and refuses nothing."""

import json
from datetime import UTC, date, datetime, time, timedelta

import pytest
from django.contrib import admin
from django.contrib.messages import get_messages
from django.core.management.sql import emit_post_migrate_signal
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from distcron_app import cron, every, job, schedules
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.clock import EPOCH
from distcron_app.conf import get_config
from distcron_app.models import Schedule
from distcron_app.queries.scheduling import duplicates
from tests.factories import make_invoice_schedule, make_schedule, make_user
from tests.integration.admin.schedule_pages import action_url, add_form_data
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import FAR, ctl

pytestmark = pytest.mark.django_db
JOB = "project.demo.invoice_close"
DAILY = cron("0 2 * * *", timezone="Asia/Jakarta")
FIELDS = {"job": JOB, "cron": "0 2 * * *", "timezone": "Asia/Jakarta", "arguments": {"batch": 5}}
NAMED = "Schedule first has the same job"
PAST = datetime(2020, 1, 1, tzinfo=UTC)
HOURLY = {"kind": "interval", "interval_seconds": 3600}
ONCE = {"kind": "once", "run_at": FAR}
CALENDAR = {"kind": "calendar", "calendar_date": date(2020, 1, 1), "calendar_time": time(2)}


def command(**arguments):
    return {"job": "distcron.management_command", "arguments": {"command": "check", **arguments}}


@job(name="tests.filtered")
def filtered_job(filters: dict):
    pass


class Weights:
    """Cannot be compared, like a NumPy array."""

    def __eq__(self, other):
        raise ValueError("The truth value is ambiguous.")

    __hash__ = object.__hash__


@job(name="tests.weighted")
def weighted_job(weights=Weights()):  # noqa: B008
    pass


@job(name="tests.with_pin", secret=["digits"])
def job_with_pin(digits: str):
    pass


WITH_PIN = {"job": "tests.with_pin", "arguments": {"digits": "1234"}}
WEIGHTED = {"job": "tests.weighted", "arguments": {"weights": [1, 2]}}


def filtered(key):
    return {"job": "tests.filtered", "arguments": {"filters": {key: 30}}}


def echo(text):
    return {"job": "tests.echo", "arguments": {"text": text}}


SAME = {
    "identical": ({}, {}),
    "odd default": (WEIGHTED, WEIGHTED),
    "alias": ({"cron": "@daily"}, {"cron": "0 0 * * *"}),
    "names": ({"cron": "0 2 * * mon-fri"}, {"cron": "0 2 * * 1,2,3,4,5"}),
    "lines": ({"cron": "0 2,14 * * *"}, {"cron": "0 14 * * *\n0 2 * * *"}),
    "zone": ({}, {"cron": "0 19 * * *", "timezone": "UTC"}),
    "calendar": ({}, CALENDAR | {"calendar_every": 1}),
    "interval and cron": ({"cron": "0 * * * *"}, HOURLY | {"interval_anchor": EPOCH}),
    "intervals": (HOURLY | {"interval_anchor": EPOCH}, HOURLY),
    **{f"key {key}": (filtered(key), filtered(key)) for key in ("gte", "in", "contained_by")},
    "one-offs": (ONCE, ONCE),
    "default": ({"arguments": {}}, {"arguments": {"batch": 100}}),
    "no options": (command(), command(args=[])),
    "options": (command(args=["a", "1"]), command(args=["a", "1"])),
    **{f"text {text}": (echo(text), echo(text)) for text in ("null", "12", 'a"\\', "é")},
    "environments": ({"environments": "a b"}, {"environments": "b c"}),
    "timed pause": ({"state": "paused", "paused_until": FAR}, {}),
    "everywhere": ({}, {"environments": "a"}),
    "policies": ({}, {"max_attempts": 3, "spread_seconds": 60, "ends_at": FAR}),
}
INTENDED = {
    "arguments": ({}, {"arguments": {"batch": 6}}),
    "secret": (filtered("password"), filtered("password")),
    "declared secret": (WITH_PIN, WITH_PIN),
    "secret option": (command(args=["--token=abcdef"]), command(args=["--token=abcdef"])),
    "queue": ({}, {"queue": "eu"}),
    "environments": ({"environments": "a"}, {"environments": "b"}),
    "first paused": ({"state": "paused"}, {}),
    "second paused": ({}, {"state": "paused"}),
    "manual": ({"kind": "manual"}, {"kind": "manual"}),
    "time": ({}, {"cron": "1 2 * * *"}),
    "one day less": ({}, {"cron": "0 2 1-30 * *"}),
    "DST": ({"timezone": "UTC"}, {"timezone": "Europe/London"}),
    "stand-in": ({"state": "paused", "paused_until": FAR}, {"ends_at": FAR - timedelta(days=1)}),
    "handover": ({"ends_at": FAR}, {"starts_at": FAR}),
    "one-offs": (ONCE, ONCE | {"run_at": FAR + timedelta(seconds=1)}),
    "one start": (HOURLY, HOURLY | {"interval_anchor": PAST + timedelta(minutes=7)}),
    "staggered": (
        HOURLY | {"interval_anchor": PAST},
        HOURLY | {"interval_anchor": PAST + timedelta(minutes=30)},
    ),
}


@pytest.fixture(autouse=True)
def _allowed(settings, frozen_clock):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["check"]}


@pytest.fixture
def first():
    return make_invoice_schedule("first")


def found_by_each_search(one, other):
    make_invoice_schedule("first", **one)
    second = make_invoice_schedule("second", **other)
    assert not Schedule.objects.filter(state="invalid").exists()
    searches = (
        duplicates.all_duplicates(),
        duplicates.find_duplicates([second]),
        duplicates.find_duplicates([second], is_quick=True),
    )
    return [[(each.key, each.original) for each in found] for found in searches]


def messages_of(response):
    return " ".join(map(str, get_messages(response.wsgi_request)))


def logged(caplog):
    return [text.split(" fix=")[0] for text in caplog.messages if "schedule_duplicate" in text]


@pytest.mark.every_database
@pytest.mark.parametrize("case", SAME)
def test_the_same_work_is_found_however_it_is_spelled(case):
    assert found_by_each_search(*SAME[case]) == [[("second", "first")]] * 3


@pytest.mark.parametrize("case", INTENDED)
def test_an_intended_copy_is_not_reported(case):
    assert found_by_each_search(*INTENDED[case]) == [[]] * 3


def test_the_doctor_gives_advice_and_counts_the_rest(first):
    for number in range(7):
        make_invoice_schedule(f"copy-{number}")
    found = [each for each in check_schedules(get_config()) if each.code == "schedules.duplicate"]
    assert [each.subject for each in found] == [*(f"copy-{number}" for number in range(5)), ""]
    assert {(each.level, each.is_advice) for each in found} == {("warning", True)}
    assert (found[0].text.split()[-1], found[-1].text) == ("first", "2 more")


def test_add_edit_and_resume_warn_also_in_a_dry_run(first):
    def warns(*words):
        answers = [ctl(*words, "--dry-run"), ctl(*words, "--json")]
        assert [each.code for each in answers] == [0, 0]
        return [NAMED in each.error for each in answers]

    words = ("add", "second", JOB, "0 2 * * *", "--timezone", "Asia/Jakarta", "--arg", "batch=5")
    assert warns(*words) == [True, True]
    assert warns("edit", "second", "--set", "queue=eu") == [False, False]
    assert warns("edit", "second", "--set", "queue=default") == [True, True]
    assert warns("pause", "second", "--reason", "twice") == [False, False]
    assert warns("resume", "second") == [True, True]


def test_a_file_import_names_stored_schedules_and_its_own(first, tmp_path):
    other = FIELDS | {"queue": "eu"}
    entries = [FIELDS, FIELDS | {"paused": True}, other, other]
    file = tmp_path / "schedules.json"
    keyed = [each | {"key": f"k{number}"} for number, each in enumerate(entries)]
    file.write_text(json.dumps({"schedules": keyed}))
    for flag in ("--dry-run", "--yes"):
        answer = ctl("import", str(file), flag, "--json")
        named = [[note.split()[1] for note in each["notes"]] for each in answer.data["schedules"]]
        assert (answer.code, named) == (0, [["first"], [], [], ["k2"]])


def test_a_crontab_import_uses_the_same_comparison_of_times(tmp_path):
    make_schedule("first", **command(), cron="0 2 * * mon-fri")
    file = tmp_path / "crontab"
    rules = ("0 2 * * 1-5", "0 3 * * sun", "0 3 * * 7")
    file.write_text("".join(f"{rule} python manage.py check\n" for rule in rules))
    answer = ctl("import-crontab", str(file), "--timezone", "Asia/Jakarta", "--yes", "--json")
    spelled, second, third = answer.data["schedules"]
    assert spelled["outcome"] == "created"
    assert NAMED in " ".join(spelled["notes"])
    assert f"Schedule {second['key']} has the same job" in " ".join(third["notes"])


def test_migrate_names_the_users_schedule_and_adopting_it_ends_the_warning(code, capsys, settings):
    settings.DISTCRON = settings.DISTCRON | {"SYNC_ON_MIGRATE": True}
    code.define(DAILY)
    make_schedule("first", job="shop.close_books", cron="0 2 * * *")
    planned = ctl("sync", "--dry-run", "--json")
    (entry,) = planned.data["schedules"]
    assert NAMED in planned.error
    assert (entry["problems"], len(entry["warnings"])) == ([], 1)

    emit_post_migrate_signal(0, False, "default", plan=[])

    assert "sync --adopt first" in capsys.readouterr().err
    code.define(cron("0 2 * * *", timezone="Asia/Jakarta", key="first"))
    answer = ctl("sync", "--adopt", "first")
    assert (answer.code, "same job" in answer.error, duplicates.all_duplicates()) == (0, False, [])


def test_a_new_key_in_code_is_not_a_duplicate_of_the_old_one(code):
    code.define(every(5, "minutes", key="old"))
    ctl("sync")
    code.define(every(5, "minutes", key="new"))
    assert "same job" not in ctl("sync", "--dry-run").error + ctl("sync").error


def test_the_python_api_logs_each_change_that_makes_one(first, caplog):
    for _each in range(2):
        schedules.create_or_update("a", JOB, DAILY, arguments={"batch": 5})
        schedules.apply([schedules.Entry("b", JOB, DAILY, arguments={"batch": 5})])
    schedules.pause("a", reason="twice")
    schedules.resume("a")
    assert logged(caplog) == [f"schedule_duplicate key={key} same_as=first" for key in "aba"]


def test_apply_ignores_the_schedules_that_it_removes(caplog):
    for key in ("k-1", "k-2"):
        schedules.apply([schedules.Entry(key, JOB, DAILY)], remove_others="k-")
    assert logged(caplog) == []


def test_the_search_of_apply_takes_no_query_per_entry(first, caplog):
    def queries(count):
        entries = [schedules.Entry(f"k{count}-{n}", JOB, DAILY) for n in range(count)]
        with CaptureQueriesContext(connection) as captured:
            schedules.apply(entries)
        return sum(each["sql"].startswith("SELECT") for each in captured)

    queries(1), queries(2)
    assert queries(3) == queries(30)
    assert logged(caplog)[-1] == "schedule_duplicate more=10"


def test_a_quick_search_leaves_a_crowd_to_the_doctor(first, monkeypatch, django_assert_num_queries):
    monkeypatch.setattr(duplicates, "_MAX_SEARCHED", 0)
    make_schedule(cron="0 2 * * *")
    second = make_invoice_schedule("second")
    with django_assert_num_queries(3):
        assert duplicates.find_duplicates([second], is_quick=True) == []
    assert len(duplicates.all_duplicates()) == 1


def test_the_http_api_warns_those_who_may_view_schedules(first, admin_user):
    send = client_for(admin_user)
    assert NAMED in send("POST schedules", FIELDS | {"key": "a"}, 201)["warnings"][0]
    assert "warnings" not in send("POST schedules/a/pause", {"reason": "twice"})
    assert NAMED in send("POST schedules/a/resume")["warnings"][0]
    assert "warnings" not in send("PATCH schedules/a", {"queue": "eu"})
    blind = client_for(make_user("add_schedule"))
    assert "warnings" not in blind("POST schedules", FIELDS | {"key": "b"}, 201)


@pytest.mark.parametrize("is_visible", [True, False])
def test_the_admin_names_a_schedule_that_it_shows(first, admin_client, monkeypatch, is_visible):
    rows = Schedule.objects.with_last_run().exclude(key="" if is_visible else "first")
    model_admin = type(admin.site.get_model_admin(Schedule))
    monkeypatch.setattr(model_admin, "get_queryset", lambda self, request: rows.all())
    data = add_form_data(**FIELDS | {"arguments": '{"batch": 5}', "key": "second"})
    added = admin_client.post(reverse("admin:distcron_schedule_add"), data)
    assert (added.status_code, NAMED in messages_of(added)) == (302, is_visible)

    del admin_client.cookies["messages"]
    second = schedules.pause("second", reason="twice")
    data = {"ids": second.pk, "confirm": "yes", "idempotency_key": "12345678"}
    resumed = admin_client.post(action_url("resume"), data)
    assert (schedules.get("second").state, NAMED in messages_of(resumed)) == ("active", is_visible)


def test_a_resume_in_the_dashboard_or_in_bulk_warns(first, admin_client, admin_user):
    second = make_invoice_schedule("second", state="paused")
    page = reverse("distcron:resume", args=[second.pk])
    assert NAMED in messages_of(admin_client.post(page, {"idempotency_key": "12345678"}))

    schedules.pause("second", reason="twice")
    send = client_for(admin_user)
    cursor = send("POST bulk/resume", {"filter": {"key_prefix": "second"}})["cursor"]
    assert NAMED in send("POST bulk/resume", {"cursor": cursor})["warnings"][0]
