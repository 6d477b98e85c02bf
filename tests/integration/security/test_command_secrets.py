"""A management command's secret is masked in every spelling that its parser accepts."""

import json
import shlex

import pytest
from django.core.management import BaseCommand, CommandError, get_commands

from distcron_app import operations
from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.command_names import command_line
from distcron_app.jobs.command_parser import command_error
from distcron_app.jobs.masking import MASK
from distcron_app.jobs.restoring import ExposedSecret
from distcron_app.models import AuditEntry, Schedule
from distcron_app.queries.command_search import is_job
from tests.factories import make_schedule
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
    _token, text = operations.create_token(admin_user, "test", actor="ops", via="cli")
    body = json.dumps({"key": "new", "cron": "0 2 * * *"} | values).replace("X", SECRET)
    headers = {"Authorization": f"Bearer {text}"}
    response = client.post("/cron/api/schedules", body, "application/json", headers=headers)
    assert response.status_code == status
    assert SECRET not in response.text + str(list(AuditEntry.objects.values()))
