"""Each place that takes a command line warns about shell syntax, and still saves it."""

import json

import pytest
from django.contrib.messages import get_messages
from django.urls import reverse

from distcron_app import cron, schedules
from distcron_app.jobs.commands.command_names import join_args, shell_syntax, split_args
from distcron_app.models import Run, Schedule
from distcron_app.operations.tokens import create_token
from tests.factories import make_schedule
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import url
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db
OPTIONS, ARGS = "auth > db.json", ["auth", ">", "db.json"]
NAME = f"manage.py dumpdata {OPTIONS}"
WARNING = "“>” as plain text"


@pytest.fixture(autouse=True)
def _allowed(settings):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["dumpdata"]}


def stored():
    return make_schedule(job="distcron.management_command", arguments={"command": "dumpdata"})


def warnings(response):
    return sum(WARNING in str(each) for each in get_messages(response.wsgi_request))


def test_syntax_counts_unless_a_shell_would_keep_it():
    found = {
        **{f"a {each} b": each for each in (">", ">>", "<", "|", "||", "&&", "&", ";", "#")},
        **dict.fromkeys(["$A", "${A}", "$(a)", "$$", '"db-$(date)"', r'"\\$A"', "\"'$A'\""], "$"),
        **{"a 2>&1": ">&", "a;b": ";", '"`a`"': "`", "`a`": "`", "(a)": "(", "*.json": "*"},
        **{"~/a": "~", "--to=~/a": "~", "'a'>'b'": ">", '"it\'s" > "a\'"': ">", "a?": "?"},
    }
    plain = ["a -v 2", "'$A > ~'", '"a > b; *"', r"\$A \>", r'"\$A"', "a~ a#b", "5$ %F", '"^a$"']
    assert {line: shell_syntax(line) for line in found} == found
    assert not any(map(shell_syntax, plain))
    assert not any(shell_syntax(join_args(split_args(line))) for line in found)


def test_a_command_that_refuses_the_syntax_gets_the_same_advice(settings):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["clearsessions"]}
    answer = ctl("add", "tidy", "manage.py clearsessions > log", "@daily")
    assert answer.code == 2
    assert WARNING in answer.error


def test_add_and_edit_warn_only_about_a_new_name():
    def warns(*words):
        answer = ctl(*words)
        assert answer.code == 0
        return WARNING in answer.error

    assert warns("add", "backup", NAME, "@daily", "--dry-run")
    assert warns("add", "backup", NAME, "@daily", "--json")
    assert Schedule.objects.get().arguments["args"] == ARGS
    assert not warns("edit", "backup", "--set", f"job={NAME}", "--set", "notes=a")
    assert warns("edit", "backup", "--set", f"job={NAME}l")


def test_an_import_notes_it_once(tmp_path):
    file = tmp_path / "schedules.json"
    file.write_text(json.dumps({"schedules": [{"key": "backup", "job": NAME, "cron": "@daily"}]}))
    first, second = (ctl("import", str(file), "--yes", "--json") for _each in range(2))
    assert (first.code, second.code) == (0, 0)
    assert WARNING in first.data["schedules"][0]["notes"][0]
    assert second.data["schedules"][0]["notes"] == []


def test_the_python_api_logs_it_once_without_the_words(caplog):
    for _each in range(2):
        schedules.create_or_update("one", NAME, cron("@daily"))
        schedules.apply([schedules.Entry("two", NAME, cron("@daily"))])
    assert caplog.text.count(WARNING) == 2
    assert "db.json" not in caplog.text


def test_the_http_api_returns_it(client, admin_user):
    token = create_token(admin_user, "test", actor="ops", via="cli")[1]

    def send(method, path, **body):
        headers = {"authorization": f"Bearer {token}"}
        return method(f"/cron/api/{path}", body, "application/json", headers=headers)

    added = send(client.post, "schedules", key="backup", job=NAME, cron="@daily")
    assert added.status_code == 201
    assert WARNING in added.json()["warnings"][0]
    assert "warnings" in send(client.patch, "schedules/backup", job=f"{NAME}l").json()
    assert "warnings" not in send(client.patch, "schedules/backup", notes="a").json()


@pytest.mark.tier("ci")
def test_the_schedule_form_warns_only_about_typed_options(admin_client):
    page = admin_client.post(
        reverse(ADD), new_schedule_data(job="manage.py dumpdata", _preview="arguments")
    )
    assert warnings(admin_client.post(reverse(ADD), inputs(page.text) | {"argument.args": OPTIONS}))
    schedule = Schedule.objects.get(arguments__args=ARGS)
    assert not warnings(
        admin_client.post(url(schedule), inputs(admin_client.get(url(schedule)).text))
    )


@pytest.mark.parametrize("page", ["/cron/schedules/{}/run/", "/admin/distcron/schedule/act/run/"])
def test_run_now_warns(admin_client, page):
    pk, shown = stored().pk, '{"command": "dumpdata"}'
    data = {"ids": pk, "confirm": "yes", "idempotency_key": "a-key-of-it", "argument.args": OPTIONS}
    data |= {"arguments_of": "manage.py dumpdata", "arguments": shown, "arguments_shown": shown}
    assert warnings(admin_client.post(page.format(pk), data)) == 1
    assert Run.objects.get().arguments["args"] == ARGS
