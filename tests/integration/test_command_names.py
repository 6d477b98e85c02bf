"""``manage.py NAME OPTIONS`` as a job name: as input, on pages and in searches."""

import html
import json
from datetime import timedelta

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.core.management import BaseCommand, get_commands
from django.urls import reverse
from django.utils.html import strip_tags

from distcron_app import cron, job, schedules
from distcron_app.errors import InvalidArguments
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.commands.command_names import command_arguments, command_line
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.queries.history.run_search import runs_matching
from distcron_app.queries.scheduling.schedules import schedules_matching
from distcron_app.queries.selections import count_jobs, count_runs
from distcron_app.testing import run_job
from tests.code import Code
from tests.factories import VIEWS, make_past_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl
from tests.integration.security.edits import SECRET, Person, leaks

pytestmark = pytest.mark.django_db

DAILY = cron("0 9 * * *")
LINE = "manage.py send_report --region us --title 'Q1 sales'"
STORED = {"command": "send_report", "args": ["--region", "us", "--title", "Q1 sales"]}
MASKED = "manage.py send_report --region eu --password '••••'"


class SendReport(BaseCommand):
    help = "Send the report."
    requires_system_checks = ()
    regions: list[str]

    def add_arguments(self, parser):
        parser.add_argument("--region", choices=["us", "eu"])
        parser.add_argument("--title")
        parser.add_argument("--password")

    def handle(self, *args, **options):
        self.regions.append(options["region"])


@pytest.fixture(autouse=True)
def command(settings, monkeypatch):
    allowed = ["clearsessions", "send_report"]
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": allowed}
    instance = SendReport()
    instance.regions = []
    monkeypatch.setitem(get_commands(), "send_report", instance)
    Schedule.objects.all().delete()
    return instance


@pytest.fixture
def stored():
    """Three commands and another job, each with a failed run."""
    secret = ["--region", "eu", "--password", SECRET]
    rows = [
        make_schedule("one", job=MANAGEMENT_COMMAND, arguments=STORED),
        make_schedule("two", job=MANAGEMENT_COMMAND, arguments=STORED | {"args": secret}),
        make_schedule("three", job=MANAGEMENT_COMMAND, arguments={"command": "clearsessions"}),
        make_schedule("four", arguments={"command": "send_report"}),
    ]
    for row in rows:
        make_past_run(row, "failed")
    return rows


def saved(key="report"):
    return Schedule.objects.values_list("job", "arguments").get(key=key)


def keys(rows):
    return {getattr(row, "schedule", row).key for row in rows}


@pytest.mark.parametrize("start", ["", "./", "python ", " python3.12  ./"])
def test_every_spelling_is_stored_as_the_built_in_job(start):
    answer = ctl("add", "report", start + LINE, "@daily", "--json")
    assert (answer.data["job"], answer.data["command_line"]) == (MANAGEMENT_COMMAND, LINE)
    assert saved() == (MANAGEMENT_COMMAND, STORED)


def test_a_shown_line_reads_back_as_the_same_arguments():
    arguments = {"command": "send_report", "args": ["", "it's", 'a "b"', "$HOME", "#1", "é\\"]}
    assert command_arguments(command_line(MANAGEMENT_COMMAND, arguments)) == arguments


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        {},
        {"command": 1},
        STORED | {"args": "-a"},
        STORED | {"args": ["a\nb"]},
        STORED | {"x": 1},
    ],
)
def test_arguments_that_a_line_would_misrepresent_have_none(arguments):
    assert command_line(MANAGEMENT_COMMAND, arguments) == ""


def test_a_registered_job_named_manage_py_stays_that_job(monkeypatch):
    Code(monkeypatch)
    job(name="manage.py")(lambda: None)
    assert schedules.create_or_update("own", "manage.py", DAILY).job == "manage.py"


def test_an_edit_replaces_the_whole_line():
    make_schedule("report")
    assert ctl("edit", "report", "--set", f"job={LINE}").code == 0
    assert saved() == (MANAGEMENT_COMMAND, STORED)
    assert ctl("edit", "report", "--set", "job=manage.py send_report").code == 0
    assert saved() == (MANAGEMENT_COMMAND, {"command": "send_report"})


def test_options_may_be_arguments_if_the_name_has_none():
    args = f"args={json.dumps(STORED['args'])}"
    assert ctl("add", "report", "manage.py send_report", "@daily", "--arg", args).code == 0
    assert saved() == (MANAGEMENT_COMMAND, STORED)


def test_the_python_api_takes_the_name():
    schedules.create_or_update("report", LINE, DAILY)
    entries = [schedules.Entry(key, LINE, DAILY) for key in ("report", "other")]
    changes = schedules.apply(entries)
    assert (changes.unchanged, changes.created) == (("report",), ("other",))
    assert saved() == saved("other") == (MANAGEMENT_COMMAND, STORED)
    with pytest.raises(PermissionDenied):
        schedules.create_or_update("third", LINE, DAILY, user=make_user(*VIEWS))


def test_a_one_off_is_named_without_the_options():
    once = schedules.run_once(f"manage.py send_report --password {SECRET}", timedelta(hours=1))
    assert (once.name, once.arguments["args"]) == ("manage.py send_report", ["--password", SECRET])
    assert not leaks(once.key + str(list(AuditEntry.objects.values())))


def test_the_http_api_and_import_files_take_the_name(admin_user, tmp_path):
    body = {"key": "report", "job": LINE, "cron": "@daily"}
    data = Person(admin_user).api("POST", "schedules", body).json()
    assert (data["schedule"]["command_line"], data["settings"]["job"]) == (LINE, MANAGEMENT_COMMAND)
    path = tmp_path / "schedules.yaml"
    path.write_text(f"version: 1\nschedules:\n- key: other\n  job: {LINE}\n  cron: '@daily'\n")
    answer = ctl("import", str(path), "--yes")
    assert answer.code == 0, answer
    assert saved() == saved("other") == (MANAGEMENT_COMMAND, STORED)


def test_run_job_takes_the_name(command):
    run_job(LINE)
    assert command.regions == ["us"]
    with pytest.raises(InvalidArguments, match="MANAGEMENT_COMMANDS"):
        run_job("manage.py flush")


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("send_report", "Did you mean 'manage.py send_report'"),
        ("send_report --region us", "Did you mean 'manage.py send_report --region us'"),
        ("manage.py", "command name is missing"),
        ("manage.py --region us", "command name is missing"),
        (f"manage.py send_report --password '{SECRET}", "Close the quotation mark"),
        ("manage.py flush", "MANAGEMENT_COMMANDS"),
        ("manage.py no_such_command", "MANAGEMENT_COMMANDS"),
        ("manage.py send_report --region mars", "invalid choice"),
        (f"manage.py send_report --token {SECRET}", "unrecognized arguments"),
    ],
)
def test_an_invalid_name_is_refused_with_its_cause(name, expected):
    answer = ctl("add", "report", name, "@daily")
    assert (answer.code, expected in answer.error, leaks(answer.error)) == (2, True, False)
    with pytest.raises(ValidationError) as raised:
        schedules.create_or_update("report", name, DAILY)
    assert expected in raised.value.message_dict["job"][0]
    with pytest.raises(ValidationError, match="job"):
        schedules.run_once(name, timedelta(hours=1))
    assert not Schedule.objects.exists()


@pytest.mark.parametrize(
    ("name", "argument", "expected"),
    [
        (LINE, 'args=["--region", "eu"]', "only in the job name"),
        (LINE, "command=clearsessions", "only in the job name"),
        ("manage.py send_report", "args=--region us", "manage.py NAME --region us"),
        (MANAGEMENT_COMMAND, "args=--region us", "manage.py NAME --region us"),
    ],
)
def test_misplaced_options_are_refused(name, argument, expected):
    answer = ctl("add", "report", name, "@daily", "--arg", argument)
    assert (answer.code, expected in answer.error) == (2, True)


def test_a_mask_in_the_name_keeps_the_secret(stored):
    assert ctl("edit", "two", "--set", f"job={MASKED.replace(' eu', ' us')}").code == 0
    assert saved("two")[1]["args"] == ["--region", "us", "--password", SECRET]
    assert ctl("edit", "two", "--set", "job=manage.py send_report --title ••••").code == 2
    assert ctl("add", "new", MASKED, "@daily").code == 2


def test_the_cli_shows_the_masked_line(stored):
    run = str(stored[1].runs.get().pk)
    Run.objects.update(state="succeeded")
    for words in (["list", "--wide"], ["show", "two"], ["show", run], ["run", "two", "--dry-run"]):
        out = ctl(*words).out
        assert (MASKED in out, leaks(out)) == (True, False), words
    assert MASKED in [each["command_line"] for each in ctl("runs", "--json").data["runs"]]


def test_allowed_commands_are_listed_with_the_jobs(admin_user):
    assert "--region" in ctl("jobs", "python manage.py send").out
    assert ctl("jobs", "send_rep", "--json").data["commands"] == ["manage.py send_report"]
    listed = Person(admin_user).api("GET", "jobs?q=send_rep").json()
    assert listed["commands"] == ["manage.py send_report"]


@pytest.mark.tier("ci")
def test_pages_show_the_masked_line(stored, client):
    client.force_login(make_user(*VIEWS, "run_schedule"))
    schedule, run = stored[1], stored[1].runs.get()
    listed = client.get(reverse("distcron:schedules")).text
    assert MASKED in html.unescape(listed), "in the tooltip"
    assert not leaks(listed)
    for url in (
        schedule.get_absolute_url(),
        run.get_absolute_url(),
        reverse("distcron:run_again", args=[run.pk]),
        reverse("admin:distcron_schedule_change", args=[schedule.pk]),
        reverse("admin:distcron_run_change", args=[run.pk]),
    ):
        page = client.get(url).text
        assert MASKED in html.unescape(strip_tags(page)), url
        assert not leaks(page), url


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("send_report", {"one", "two"}),
        ("D_REP", {"one", "two"}),
        ("manage.py", {"one", "two", "three"}),
        ("python manage.py send", {"one", "two"}),
        ("manage.py send_report", {"one", "two"}),
        ("send_report --region eu", {"two"}),
        (LINE, {"one"}),
        (MASKED, {"two"}),
        ("manage.py send_report --region eu --password wrong", {"two"}),
        ("manage.py send_report 'open", set()),
        ("manage.py send%", set()),
        (SECRET, set()),
    ],
)
def test_searches_find_a_command(stored, admin_client, text, expected):
    assert keys(schedules_matching(text=text)) == keys(runs_matching(text=text)) == expected
    for model in ("schedule", "run"):
        page = admin_client.get(reverse(f"admin:distcron_{model}_changelist"), {"q": text})
        assert keys(page.context["cl"].result_list) == expected


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize(
    ("name", "of_schedules", "of_runs"),
    [
        ("manage.py send_report", {"one", "two"}, {"one", "two"}),
        ("./manage.py send_report --region us", {"one"}, {"one"}),
        ("manage.py send_report --region US", set(), set()),
        ("manage.py send", {"one", "two"}, set()),
        ("send_report", set(), set()),
        ("report", set(), set()),
        (MANAGEMENT_COMMAND, {"one", "two", "three"}, {"one", "two", "three"}),
        (f"manage.py send_report --region eu --password {SECRET}", set(), set()),
        ("manage.py send_report 'open", set(), set()),
        pytest.param("manage.py send_report" + " a" * 200, set(), set(), id="long"),
        pytest.param("manage.py send_report" + " a" * 2000, set(), set(), id="too long"),
    ],
)
def test_job_filters_select_a_command(stored, name, of_schedules, of_runs):
    listed = ctl("list", "--job", name, "--json").data["schedules"]
    assert {each["key"] for each in listed} == of_schedules
    assert keys(runs_matching(job=name)) == of_runs


@pytest.mark.every_database
def test_the_admin_filter_and_confirmations_tell_commands_apart(stored, admin_client):
    url = reverse("admin:distcron_schedule_changelist")
    assert "?job=manage.py+clearsessions" in admin_client.get(url).text
    page = admin_client.get(url, {"job": "manage.py send_report"})
    assert keys(page.context["cl"].result_list) == {"one", "two"}
    assert count_jobs([row.pk for row in stored])[0] == ("manage.py send_report", 2)
    ids = list(Run.objects.values_list("pk", flat=True))
    assert count_runs(ids)[0] == ("manage.py send_report", "failed", 2)
