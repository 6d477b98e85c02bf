"""Scheduled commands that override ``run_from_argv()``."""

import os
import sys

import pytest
from django.core.management import BaseCommand, CommandError, get_commands

from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, management_command
from distcron_app.jobs.commands.command_parser import command_error
from distcron_app.models import Schedule
from tests.unit.jobs.registered_jobs import run


class InRegion(BaseCommand):
    """Takes an option that its parser does not know."""

    requires_system_checks = ()
    region = "all"

    def add_arguments(self, parser):
        parser.add_argument("--python")
        parser.add_argument("action")

    def run_from_argv(self, argv):
        for word in [word for word in argv if word.startswith("--region=")]:
            self.region = word.partition("=")[2]
            argv.remove(word)
        super().run_from_argv(argv)

    def handle(self, action, **options):
        if action == "refuse":
            raise CommandError("Not today", returncode=3)
        if action.isdigit():
            sys.exit(int(action))
        self.seen = self.region, options["python"]


@pytest.fixture(autouse=True)
def command(settings, monkeypatch):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["in_region"]}
    monkeypatch.setitem(get_commands(), "in_region", InRegion())
    return get_commands()["in_region"]


def test_options_that_only_run_from_argv_reads_are_accepted_and_applied(command):
    args = ["tidy", "--region=eu", "--python=3"]
    assert command_error("in_region", args) == ""
    management_command("in_region", args)
    assert command.seen == ("eu", "3")
    assert args == ["tidy", "--region=eu", "--python=3"]


def test_command_error_keeps_its_type_and_message():
    with pytest.raises(CommandError, match="Not today"):
        management_command("in_region", ["refuse"])


def test_only_a_non_zero_exit_fails():
    management_command("in_region", ["0"])
    with pytest.raises(SystemExit, match="4"):
        management_command("in_region", ["4"])


def test_arguments_cannot_extend_the_import_path(command):
    before = list(sys.path)
    management_command("in_region", ["--pythonpath", "/a", "tidy", "--pythonpath=/b"])
    with pytest.raises(CommandError, match="--pythonpath"):
        management_command("in_region", ["tidy", "--pythonp=/c"])
    assert (sys.path, command.seen) == (before, ("all", None))


def test_a_wrapped_command_keeps_an_option_that_resembles_settings(monkeypatch):
    class Report(BaseCommand):
        def add_arguments(self, parser):
            parser.add_argument("--set")

        def run_from_argv(self, argv):
            self.seen = argv[2:]

    class Wrapper(BaseCommand):
        def run_from_argv(self, argv):
            get_commands()[argv[2]].run_from_argv([argv[0], *argv[2:]])

    monkeypatch.setitem(get_commands(), "report", Report())
    monkeypatch.setitem(get_commands(), "in_region", Wrapper())
    management_command("in_region", ["report", "--set", "a"])
    assert get_commands()["report"].seen == ["--set", "a"]
    with pytest.raises(CommandError, match="--settings"):
        management_command("in_region", ["--set", "a", "report"])


def test_arguments_cannot_choose_the_settings_of_child_processes(monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "tests.settings")
    management_command("in_region", ["--settings", "a", "tidy", "--settings=b"])
    with pytest.raises(CommandError, match="--settings"):
        management_command("in_region", ["tidy", "--se=c"])
    assert os.environ["DJANGO_SETTINGS_MODULE"] == "tests.settings"


@pytest.mark.django_db
def test_open_transaction_survives_and_the_output_says_why():
    outcome = run(MANAGEMENT_COMMAND, command="in_region", args=["tidy"])
    assert outcome.state == "succeeded"
    assert "run_from_argv()" in outcome.output
    assert not Schedule.objects.exists()
