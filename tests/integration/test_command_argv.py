"""A scheduled command sees its own ``sys.argv``."""

import asyncio
import json
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import sentry_sdk
from django.core.management import BaseCommand, CommandError, get_commands
from sentry_sdk.integrations.argv import ArgvIntegration
from sentry_sdk.utils import format_attribute

from distcron_app import schedules, testing
from distcron_app.contrib import sentry
from distcron_app.jobs.builtin import management_command
from distcron_app.jobs.commands.command_line import own_argv

NODE = ["/srv/manage.py", "runscheduler", "--hot-restart"]


class Report(BaseCommand):
    requires_system_checks = ()

    def add_arguments(self, parser):
        parser.add_argument("-t", "--token")
        parser.add_argument("--fail", action="store_true")

    def handle(self, **options):
        self.argv, self.token = list(sys.argv), options["token"]
        sentry_sdk.capture_message("Reporting")
        if options["fail"]:
            raise CommandError("Not today")


class OwnParsing(Report):
    def run_from_argv(self, argv):
        super().run_from_argv(argv)


@pytest.fixture(params=[Report, OwnParsing])
def command(request, settings, monkeypatch):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["report"]}
    monkeypatch.setitem(get_commands(), "report", request.param())
    monkeypatch.setattr(sys, "argv", list(NODE))
    return get_commands()["report"]


def test_the_command_line_is_restored_after_a_failure(command):
    with pytest.raises(CommandError, match="Not today"):
        management_command("report", ["--fail"])
    assert (command.argv, sys.argv) == (["/srv/manage.py", "report", "--fail"], NODE)


def test_options_that_load_code_are_left_out(command):
    management_command("report", ["--pythonpath", "/nowhere", "--settings=other", "-v", "0"])
    assert command.argv[1:] == ["report", "-v", "0"]


@pytest.mark.parametrize(
    ("args", "shown"),
    [
        (["--token", "hunter22"], ["--token", "••••"]),
        (["--tok=hunter22"], ["--tok=••••"]),
        (["-thunter22"], ["-t••••"]),
    ],
)
def test_a_secret_reaches_the_command_but_not_sentry(command, args, shown):
    events = []
    client = sentry_sdk.Client(
        default_integrations=False,
        integrations=[ArgvIntegration()],
        before_send=lambda event, hint: events.append(event),
    )
    with sentry_sdk.new_scope() as scope:
        scope.set_client(client)
        management_command("report", args)
    assert (command.token, command.argv[2:]) == ("hunter22", args)
    assert [event["extra"]["sys.argv"][1:] for event in events] == [["report", *shown]]


def test_a_short_secret_reaches_new_processes_but_not_spans_or_the_middleware(monkeypatch):
    monkeypatch.setattr(sys, "argv", list(NODE))
    with own_argv("report", ["--token", "zq"], ["--token", "••••"]):
        sent = pickle.dumps(sys.argv)
        assert (pickle.loads(sent)[2:], b"distcron" in sent) == (["--token", "zq"], False)
        assert "zq" not in json.dumps([format_attribute(sys.argv), sentry._masked(sys.argv, str)])


@pytest.mark.django_db
@pytest.mark.parametrize("is_scheduled", [False, True])
def test_the_test_helpers_leave_the_command_line_alone(command, monkeypatch, is_scheduled):
    monkeypatch.setattr(sys, "argv", ["manage.py", "test"])
    if is_scheduled:
        schedules.run_once("manage.py report", timedelta(minutes=1), key="report")
        testing.run_due(timedelta(minutes=1))
    else:
        testing.run_job("manage.py report")
    assert command.argv == ["manage.py", "test"]


def test_a_shared_thread_leaves_the_command_line_alone(command):
    with ThreadPoolExecutor() as pool:
        pool.submit(management_command, "report").result()
    assert command.argv == NODE


@pytest.mark.parametrize("command", [Report], indirect=True)
def test_a_shared_loop_leaves_the_command_line_alone(command):
    async def job():
        management_command("report")

    asyncio.run(job())
    assert command.argv == NODE
