"""The commands that ``runscheduler --with`` accepts. The host tests run it with real servers."""

import contextlib
import json
import re
import subprocess
import sys

import pytest
from django.core.management import CommandError, call_command

from distcron_app.management.parent import launch
from distcron_app.management.parent.launch import parse_server
from tests.docs import ROOT


def runscheduler(*arguments):
    command = [sys.executable, "-m", "django", "runscheduler", "--settings=tests.settings"]
    return subprocess.run(
        [*command, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=120
    )


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("sh -c 'a && b $PORT'", ["sh", "-c", "a && b $PORT"]),
        (r'env A=1 "x \" >" \$y app:create()', ["env", "A=1", 'x " >', "$y", "app:create()"]),
    ],
)
def test_quoted_text_is_passed_on(command, words):
    assert parse_server([command]) == words


@pytest.mark.parametrize(
    ("commands", "cause"),
    [
        ([" "], "one command"),
        (["true", "true"], "one command"),
        (["true 'x"], "unclosed quote"),
        (["true --bind :$PORT"], "'$PORT' needs a shell"),
        (["true && true"], "'&&' needs a shell"),
        (["DEBUG=1 true"], "'DEBUG=' needs a shell"),
        (["no-such-server x"], "'no-such-server' was not found"),
        (["runserver"], "python manage.py runserver"),
    ],
)
def test_the_error_names_the_cause(commands, cause):
    with pytest.raises(ValueError, match=re.escape(cause)):
        parse_server(commands)


MODULE, CLASS = "DJANGO_SETTINGS_MODULE", "DJANGO_CONFIGURATION"


@pytest.mark.parametrize(
    ("server", "given", "options", "is_refused"),
    [
        ("gunicorn site.wsgi", {}, [], True),
        ("gunicorn --reload-engine poll site.wsgi", {}, [], True),
        ("gunicorn site.wsgi", {MODULE: "site.live", CLASS: "Dev"}, [], True),
        ("gunicorn site.wsgi", {MODULE: "site.dev"}, [], True),
        ("gunicorn site.wsgi", {MODULE: "site.dev", CLASS: "Dev"}, [], False),
        ("gunicorn site.wsgi", {}, ["--settings", "site.dev", "--configuration=Dev"], False),
        ("python manage.py runserver_plus", {}, [], False),
        ("uvicorn site.asgi:application --reload", {}, [], False),
    ],
)
def test_debug_needs_named_settings(settings, monkeypatch, server, given, options, is_refused):
    monkeypatch.setenv(MODULE, "site.dev")
    monkeypatch.setenv(CLASS, "Dev")
    monkeypatch.setattr(launch, "original_environment", lambda: given)
    monkeypatch.setattr(sys, "argv", ["manage.py", "runscheduler", *options])
    launch.refuse_implicit_debug(server.split())
    settings.DEBUG = True
    with pytest.raises(ValueError, match="DEBUG") if is_refused else contextlib.nullcontext():
        launch.refuse_implicit_debug(server.split())


@pytest.mark.parametrize(("extra", "cause"), [(["--once"], "--once"), ([], "command line")])
def test_once_and_call_command_are_refused(extra, cause):
    with pytest.raises(CommandError, match=cause) as raised:
        call_command("runscheduler", "--with=true", *extra)
    assert raised.value.returncode == 2


@pytest.mark.tier("ci")
def test_the_command_exits_with_the_code_of_the_server():
    result = runscheduler("--log=json", "--with", "sh -c 'exit 7'")
    assert result.returncode == 7, result.stderr
    assert '"event": "server_exited"' in result.stdout


@pytest.mark.tier("ci")
def test_no_node_starts_if_the_server_cannot_be_executed(tmp_path):
    program = tmp_path / "server"
    program.write_text("#!/no/such/python\n")
    program.chmod(0o700)
    result = runscheduler("--log=json", "--with", str(program))
    assert result.returncode == 2
    assert json.loads(result.stdout)["event"] == "server_not_started"
