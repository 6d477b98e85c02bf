"""A management command's secret is masked in every spelling that its parser accepts."""

import json
import shlex

import pytest
from django.core.exceptions import ValidationError
from django.core.management import BaseCommand, CommandError, get_commands

from distcron_app import schedules
from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.commands.command_names import command_line
from distcron_app.jobs.commands.command_parser import command_error
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations.tokens import create_token
from distcron_app.queries.scheduling.command_search import is_job
from tests.factories import make_schedule
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl
from tests.unit.jobs.registered_jobs import run

SECRET = "hunter2x"


class Upload(BaseCommand):
    requires_system_checks = ()

    def add_arguments(self, parser):
        parser.add_argument("--password")
        parser.add_argument("--path")
        parser.add_argument("-t", "--token", action="append")
        parser.add_argument("-q", action="store_true")
        parser.add_argument("-n", "--name")
        parser.add_argument("-c", "--code", dest="client_secret")
        parser.add_argument("-pin", dest="pin_secret", type=int)
        parser.add_argument("--api-keys", nargs="+")
        parser.add_argument("--auth", nargs=2)
        verbs = parser.add_subparsers()
        login = verbs.add_parser("login", aliases=["in"])
        login.add_argument("-w", "--passphrase")
        login.add_argument("user")
        login.add_argument("password", nargs="?")
        verbs.add_parser("show").add_argument("-w", "--width")

    def handle(self, **options):
        given = str([value for value in options.values() if SECRET in str(value)])
        self.stdout.write(given)
        raise CommandError(given)


class Wrapper(BaseCommand):
    def run_from_argv(self, argv):
        raise NotImplementedError


@pytest.fixture(autouse=True)
def commands(settings, monkeypatch):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["upload", "wrap", "check"]}
    for name, command in {"upload": Upload(), "wrap": Wrapper(), "inner": Upload()}.items():
        monkeypatch.setitem(get_commands(), name, command)


def arguments_of(line, secret=SECRET, command="upload"):
    return {"command": command, "args": shlex.split(line.replace("X", secret))}


@pytest.mark.parametrize(
    "line",
    [
        *("--passw X", "--passw=X", "--to X --path public", "--code X", "--cod=X", "-pin X"),
        *("-t X", "-tX", "-t=X", "-qtX", "-qt X", "-qqt=X", "-t X -q -c X", "-pi X"),
        *("--api-keys X X -n public", "--api X X", "--auth X X show -w public", "-nt -t X"),
        *("login -w X ana", "in ana -wX", "login ana X", "login --passp X ana", "login -t X ana"),
        "-n login show -w public",
    ],
)
def test_every_spelling_is_masked_and_can_be_kept(line):
    stored, shown = arguments_of(line), arguments_of(line, MASK)
    assert registry.masked_arguments(stored, MANAGEMENT_COMMAND) == shown
    assert SECRET not in command_line(MANAGEMENT_COMMAND, stored)
    assert SECRET not in command_error("upload", [*stored["args"], "--unknown"])
    outcome = run(MANAGEMENT_COMMAND, **stored)
    assert outcome.state == "failed"
    assert SECRET not in outcome.error + outcome.output + outcome.traceback
    edited = arguments_of(f"-v2 {line}", MASK)
    restored = registry.restore_secrets(edited, MANAGEMENT_COMMAND, stored, MANAGEMENT_COMMAND)
    assert restored == arguments_of(f"-v2 {line}")


@pytest.mark.parametrize("line", ["inner -t X --schema=a", "--schema check inner -- --passw X"])
def test_a_wrapped_command_is_masked(line):
    shown = registry.masked_arguments(arguments_of(line, command="wrap"))
    assert shown == arguments_of(line, MASK, "wrap")


@pytest.mark.parametrize("line", ["-pin X", "--pa=X", "'--passw X'", "show -t X"])
@pytest.mark.parametrize("secret", [SECRET, "zq"])
def test_parser_errors_are_masked(line, secret):
    error = command_error("upload", arguments_of(line, secret)["args"])
    assert MASK in error
    assert secret not in error


@pytest.mark.parametrize(
    "line",
    [
        *("--pasword X", "--pasword=X", "-P X", "-PX", "-qPX", "--api-keys=a X", "-w X login ana"),
        *("show --pasword X", "show '--pasword X'", "show -P 'a\\X b'", "--pasword 'a\\X b'"),
        *("--no-color=X", "--p=X"),
        pytest.param("-qqPX", marks=pytest.mark.tier("ci")),  # which has a newer argparse
    ],
)
def test_an_error_does_not_repeat_the_value_of_a_mistyped_option(line):
    error = command_error("upload", arguments_of(line)["args"])
    assert MASK in error
    assert SECRET not in error


@pytest.mark.django_db
def test_a_run_with_an_invalid_command_line_is_not_stored(admin_user, admin_client):
    schedule = make_schedule("up", job=MANAGEMENT_COMMAND, arguments=arguments_of("-q"))
    wrong, api = arguments_of("show --pasword X"), client_for(admin_user)
    period = {"first_at": "2026-01-01T00:00Z", "last_at": "2026-01-03T00:00Z", "reason": "Again"}
    with pytest.raises(ValidationError) as refused:
        schedules.run_now("up", arguments=wrong)
    sent = {"ids": schedule.pk, "confirm": "yes", "idempotency_key": "a-key-of-it"}
    page = admin_client.post(
        "/admin/distcron/schedule/act/run/", sent | {"arguments": json.dumps(wrong)}
    )
    for answer in (
        refused.value,
        api("POST schedules/up/run", {"arguments": wrong}, 400),
        api("POST schedules/up/backfill", {"arguments": wrong, **period}, 400),
        ctl("run", "up", "--arguments", json.dumps(wrong)).error,
        page.context["form"].errors["arguments"],
    ):
        assert f"--pasword {MASK}" in str(answer)
        assert SECRET not in str(answer)
    assert not Run.objects.exists()
    assert SECRET not in str(list(AuditEntry.objects.values()))


@pytest.mark.django_db
def test_a_stored_command_line_is_left_for_the_node_to_check():
    make_schedule("up", job=MANAGEMENT_COMMAND, arguments=arguments_of("--new"))
    assert schedules.run_now("up", arguments=arguments_of("--new")).state == "queued"


def test_a_line_in_a_text_is_masked():
    assert registry.masked_arguments(arguments_of("") | {"args": "-q -t 'a b'"})["args"] == (
        f"-q -t '{MASK}'"
    )
    with pytest.raises(UnknownJob, match=f"upload -t {MASK}"):
        registry.get(f"upload -t {SECRET}")


def test_a_secret_cannot_be_moved_to_a_command_that_shows_it():
    typed, stored = arguments_of("-t X", MASK, "check"), arguments_of("-t X")
    with pytest.raises(ExposedSecret):
        registry.restore_secrets(typed, MANAGEMENT_COMMAND, stored, MANAGEMENT_COMMAND)


@pytest.mark.django_db
def test_a_search_does_not_confirm_a_guess():
    make_schedule(job=MANAGEMENT_COMMAND, arguments=arguments_of("-q -t X"))
    assert Schedule.objects.filter(is_job("manage.py upload -q -t")).exists()
    assert not Schedule.objects.filter(is_job(f"manage.py upload -q -t {SECRET}")).exists()


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("values", "status"),
    [
        ({"job": "manage.py upload -t X"}, 201),
        ({"job": "manage.py upload --password X --unknown"}, 400),
        ({"job": "manage.py forbidden -t X"}, 400),
        ({"job": "manage.py upload -t 'X"}, 400),
        ({"job": "upload -t X"}, 400),
        ({"job": ["manage.py upload -t X"]}, 400),
        ({"job": MANAGEMENT_COMMAND, "arguments": arguments_of("-t X Y")}, 400),
    ],
)
def test_the_api_and_the_audit_log_do_not_repeat_it(client, admin_user, values, status):
    _token, text = create_token(admin_user, "test", actor="ops", via="cli")
    body = json.dumps({"key": "new", "cron": "0 2 * * *"} | values).replace("X", SECRET)
    headers = {"Authorization": f"Bearer {text}"}
    response = client.post("/cron/api/schedules", body, "application/json", headers=headers)
    assert response.status_code == status
    assert SECRET not in response.text + str(list(AuditEntry.objects.values()))
