"""Management commands in the job picker, and the validation of their arguments."""

import argparse
import json
from decimal import Decimal

import pytest
from django.core.exceptions import ValidationError
from django.core.management import BaseCommand, get_commands
from django.urls import reverse

from distcron_app import schedules
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.commands.command_parser import command_error, describe_command
from distcron_app.models import Schedule
from tests.factories import make_schedule
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import url
from tests.integration.schedulerctl import ctl

pytestmark = [
    pytest.mark.django_db,
    # Projects' commands still use it on Python 3.14.
    pytest.mark.filterwarnings("ignore:FileType is deprecated"),
]


class Report(BaseCommand):
    help = "Write the report."

    def add_arguments(self, parser):
        parser.fromfile_prefix_chars = "@"
        parser.add_argument("--title")
        parser.add_argument("--password")
        parser.add_argument("--rate", type=Decimal)
        export = parser.add_subparsers().add_parser("export")
        export.add_argument("file", type=argparse.FileType("w"))


def missing_file(path):
    raise argparse.ArgumentTypeError(f"{path} does not exist")


class MissingFolder(argparse.Action):
    def __call__(self, parser, namespace, values, option_string=None):
        parser.error(f"{values} is not a folder")


class Load(BaseCommand):
    """Checks paths that only a node has."""

    def add_arguments(self, parser):
        parser.add_argument("--file", type=missing_file, default="/mnt/node/default.csv")
        parser.add_argument("--folder", action=MissingFolder)
        parser.add_argument("--template", choices=[])
        parser.add_argument("--case", type=str.lower, choices=["upper"])
        parser.add_argument("--limit", type=int)
        parser.add_argument("--dry", action=argparse.BooleanOptionalAction)
        parser.add_subparsers().add_parser("all").add_argument(
            "files", type=missing_file, nargs="+"
        )


@pytest.fixture(autouse=True)
def _commands(settings, monkeypatch):
    allowed = ["clearsessions", "report", "load", "broken", "absent"]
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": allowed}
    monkeypatch.setitem(get_commands(), "report", Report())
    monkeypatch.setitem(get_commands(), "load", Load())
    monkeypatch.setitem(get_commands(), "broken", "no_such_app")


def add(client, line, command="report"):
    page = client.post(
        reverse(ADD), new_schedule_data(job=f"manage.py {command}", _preview="arguments")
    )
    return client.post(reverse(ADD), inputs(page.text) | {"argument.args": line})


def stored_report(*args):
    return make_schedule(job=MANAGEMENT_COMMAND, arguments={"command": "report", "args": [*args]})


def errors(response):
    return response.context["adminform"].form.errors


@pytest.mark.tier("ci")
def test_only_allowed_commands_are_offered_described_and_saved(admin_client):
    page = admin_client.get(reverse(ADD)).text
    assert '<option value="manage.py report">' in page
    assert "manage.py flush" not in page
    assert "add its name to MANAGEMENT_COMMANDS" in page
    assert "[--title TITLE]" in describe_command("report")[1]
    assert describe_command("flush")[1] == ""
    assert "MANAGEMENT_COMMANDS" in errors(add(admin_client, "", "flush"))["arguments"][0]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("line", "args"),
    [
        ("", None),
        ("--verbosity 2", ["--verbosity", "2"]),
        ("--verbosity=2\r\n--title 'Q1 $HOME #1'", ["--verbosity=2", "--title", "Q1 $HOME #1"]),
    ],
)
def test_a_command_line_is_stored_as_a_list(admin_client, line, args):
    assert add(admin_client, line).status_code == 302
    schedule = Schedule.objects.get()
    assert (schedule.job, schedule.arguments["command"]) == (MANAGEMENT_COMMAND, "report")
    assert schedule.arguments.get("args") == args


@pytest.mark.tier("ci")
@pytest.mark.parametrize("line", ["--nope", "--verbosity 9", "--title 'open", "--rate x", "export"])
def test_an_invalid_command_line_is_rejected_and_redisplayed(admin_client, line):
    response = add(admin_client, line)
    assert list(errors(response)) == ["arguments"]
    assert inputs(response.text)["argument.args"] == [line]


@pytest.mark.tier("ci")
def test_json_that_contradicts_the_picker_is_rejected(admin_client):
    data = new_schedule_data(job="manage.py report", arguments='{"command": "clearsessions"}')
    response = admin_client.post(reverse(ADD), data)
    assert errors(response).as_data()["arguments"][0].code == "other_command"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("args", [[], ["--title", "it's\na b"], ["--title", ""], ["--verbosity 2"]])
def test_an_unrelated_edit_keeps_the_stored_arguments(admin_client, args):
    schedule = stored_report(*args)
    data = inputs(admin_client.get(url(schedule)).text)
    assert data["job"] == ["manage.py report"]
    assert admin_client.post(url(schedule), data | {"name": "Renamed"}).status_code == 302
    schedule.refresh_from_db()
    assert (schedule.state, schedule.arguments["args"]) == ("active", args)


@pytest.mark.tier("ci")
def test_a_secret_survives_an_edit_and_is_masked_in_errors(admin_client):
    schedule = stored_report("--password", "hunter-22")
    data = inputs(admin_client.get(url(schedule)).text)
    rejected = admin_client.post(url(schedule), data | {"job": "manage.py clearsessions"})
    assert "--password" in errors(rejected)["arguments"][0]
    assert "hunter-22" not in rejected.text
    admin_client.post(url(schedule), data | {"argument.args": data["argument.args"][0] + " -v 2"})
    assert Schedule.objects.get().arguments["args"] == ["--password", "hunter-22", "-v", "2"]


def test_the_cli_explains_an_option_and_its_value_in_one_item():
    schedule = make_schedule(job=MANAGEMENT_COMMAND, arguments={"command": "clearsessions"})
    arguments = json.dumps({"command": "clearsessions", "args": ["--verbosity 2"]})
    result = ctl("edit", schedule.key, "--set", f"arguments={arguments}")
    assert "separate items" in " ".join((result.out + result.error).split())
    assert Schedule.objects.get().arguments == {"command": "clearsessions"}


def test_full_clean_checks_the_arguments_unless_the_code_defines_them():
    values = {"key": "k", "name": "n", "job": MANAGEMENT_COMMAND, "kind": "manual"}
    arguments = {"command": "report", "args": ["--nope"]}
    Schedule(**values, arguments=arguments, defined_in="shop.jobs:1").full_clean()
    with pytest.raises(ValidationError, match="--nope"):
        Schedule(**values, arguments=arguments).full_clean()


def run_load(line):
    schedule = make_schedule(job=MANAGEMENT_COMMAND, arguments={"command": "load"})
    return schedules.run_now(schedule.key, arguments={"command": "load", "args": line.split()})


@pytest.mark.parametrize(
    "line",
    ["--file /mnt/x", "--folder /mnt", "--template a", "--case UPPER --no-dry --lim 1", "all a b"],
)
def test_a_manual_run_leaves_the_commands_own_checks_to_the_node(line):
    assert run_load(line).arguments["args"] == line.split()


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("--file /mnt/x --nope", "unrecognized arguments: --nope"),
        ("--folder /mnt --limit many", "invalid int"),
        ("--file", "expected one argument"),
        ("--verbosity 9", "invalid choice"),
        ("--case sideways", "invalid choice"),
        ("all", "required: files"),
    ],
)
def test_a_manual_run_refuses_mistyped_options(line, problem):
    with pytest.raises(ValidationError, match=problem):
        run_load(line)


def test_validation_opens_no_file_and_prints_nothing(tmp_path, capsys):
    file = tmp_path / "report.txt"
    file.write_text("--nope")
    for args in (["export", str(file)], [f"@{file}"], ["--help"], ["export", "-h"], ["--version"]):
        assert command_error("report", args) == ""
    assert file.read_text() == "--nope"
    assert capsys.readouterr() == ("", "")


@pytest.mark.tier("ci")
@pytest.mark.parametrize("command", ["broken", "absent"])
def test_a_command_that_only_nodes_can_load_is_saved_unchecked(admin_client, command):
    assert add(admin_client, "--anything", command).status_code == 302
