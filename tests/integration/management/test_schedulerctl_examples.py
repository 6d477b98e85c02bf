"""The examples in the help and in the CLI reference work."""

import argparse
import contextlib
import functools
import json
import re
import shlex
import uuid
from pathlib import Path

import pytest
from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import load_command_class
from django.db.models.signals import post_save
from django.test import override_settings

from distcron_app import job
from distcron_app.lifecycle import node_controls, nodes
from distcron_app.management.cli.registry import ALIASES, NAMES
from distcron_app.management.cli.subcommands.schema import document_schemas
from distcron_app.models import Node, NodeRestart, Schedule
from distcron_app.transfer.other_schedulers import scheduler_tables
from tests.factories import make_invoice_schedule, make_node, make_past_run
from tests.integration.import_builders import tables_of
from tests.integration.schedulerctl import ctl, node_that_finishes

# One follows, the other is a schema itself.
_WITHOUT_JSON = ("tail", "schema")
SETTINGS = settings.DISTCRON | {
    "SHELL_COMMANDS": ["/srv/bin/backup.sh"],
    "NOTIFY_CHANNELS": {"ops": {"mail": ["ops@example.com"]}},
    "NOTIFY": ["ops"],
}
DOCUMENT = {
    "schedules": [
        {
            "key": "greeting",
            "name": "Greeting",
            "job": "project.demo.heartbeat",
            "cron": "0 9 * * *",
        }
    ]
}


@job(name="invoice_close")
def invoice_close() -> None:
    """Stand in for the task in the import examples."""


@contextlib.contextmanager
def node_that_restarts():
    """Register web-1, and replace it as soon as that is requested."""

    def replace(instance, **_):
        for old in Node.objects.filter(parent_id=instance.parent_id, retired_at=None):
            make_node(old.name, parent_id=old.parent_id, environment="")
            node_controls.end_restarts(old.parent_id, instance.pk)
            nodes.retire(old.pk)

    make_node("web-1", parent_id=uuid.uuid4(), environment="")
    post_save.connect(replace, NodeRestart)
    try:
        yield
    finally:
        post_save.disconnect(replace, NodeRestart)


def prepare(verb: str) -> None:
    """Create the objects that the examples refer to."""
    for number, key in enumerate(("invoice-close", "mail-digest")):
        schedule = make_invoice_schedule(key)
        if verb == "cancel":
            make_past_run(schedule, "running", id=88140 + number, attempt=1)
        if verb in ("retry", "silence", "end-silence"):
            make_past_run(schedule, "failed", id=88123 + number, attempt=1, fingerprint="OSError")
    if verb in ("logs", "show", "tail"):
        make_past_run(schedule, "succeeded", id=88122, attempt=1)
    if verb in ("drain", "pause-node", "resume-node"):
        for name in ("web-1", "web-2"):
            make_node(name, environment="")
    if verb == "token":
        User.objects.create_user("siti")
    if verb == "export-crontab":
        Schedule.objects.all().delete()
        command = {"command": "clearsessions"}
        make_invoice_schedule(
            "clear-sessions", job="distcron.management_command", arguments=command
        )
    Path("schedules.yaml").write_text(json.dumps(DOCUMENT))
    Path("backup.crontab").write_text("30 2 * * * /srv/bin/backup.sh\n")


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("verb", NAMES)
def test_the_examples_of_the_help_run(
    verb: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    prepare(verb)

    with contextlib.ExitStack() as stack:
        stack.enter_context(override_settings(DISTCRON=SETTINGS))
        node = node_that_restarts() if verb == "restart" else node_that_finishes("succeeded")
        stack.enter_context(node)
        if verb in ("import-celery-beat", "import-django-q"):
            stack.enter_context(
                tables_of(*scheduler_tables._TABLES.all_models["distcron_others"].values())
            )
        *others, last = _examples(verb)
        # ctl validates the output against the subcommand's schema.
        as_json = [] if verb in _WITHOUT_JSON or "--json" in last else ["--json"]
        answers = [ctl(*words) for words in (*others, last + as_json)]

    assert {answer.code for answer in answers} == {0}, answers
    assert verb in _WITHOUT_JSON or answers[-1].data["verb"].startswith(verb)


def test_each_subcommand_has_a_schema_for_its_json() -> None:
    assert {name.split()[0] for name in document_schemas()} == {*NAMES, *ALIASES} - {"schema"}


def test_each_call_that_a_document_shows_is_understood() -> None:
    root = Path(settings.BASE_DIR)
    texts = (page.read_text() for page in (root / "README.md", *root.glob("docs/**/*.md")))
    blocks = re.findall(r"```sh\n(.*?)```", "".join(texts), re.DOTALL)
    calls = re.findall(r"schedulerctl ([^|);>\n]+)", "".join(blocks).replace("\\\n", ""))
    assert len(calls) > 8
    for call in calls:
        # An invalid flag or argument exits the process, which fails the test.
        _parser().parse_args(shlex.split(call, comments=True))


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_the_examples_in_the_reference_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    prepare("retry")
    page = (Path(settings.BASE_DIR) / "docs/reference/cli.md").read_text()
    calls = re.findall(r"^python manage.py schedulerctl (.+)", page, re.MULTILINE)
    assert len(calls) > 5
    table = page.partition("## Common options")[0]
    assert [name for name in NAMES if f"`{name}`" not in table] == []

    for call in calls:
        with node_that_finishes("succeeded") if "--wait" in call else contextlib.nullcontext():
            answer = ctl(*shlex.split(call))
        assert answer.code == 0, (call, answer.error)


def test_help_lists_each_subcommand_in_one_group() -> None:
    shown = _parser().format_help().partition("options:")[0]
    assert sorted(re.findall(r"^  ([a-z-]+)  ", shown, re.MULTILINE)) == sorted(NAMES)


@functools.cache
def _parser() -> argparse.ArgumentParser:
    return load_command_class("distcron_app", "schedulerctl").create_parser(
        "manage.py", "schedulerctl"
    )


def _examples(verb: str) -> list[list[str]]:
    """Return the arguments of each example in the subcommand's help."""
    (verbs,) = (
        action for action in _parser()._actions if isinstance(action, argparse._SubParsersAction)
    )
    text = verbs.choices[verb].format_help()
    start = f"  python manage.py schedulerctl {verb}"
    shown = text[text.index("examples:") :].splitlines()[1:]
    assert len(shown) >= 2
    assert all(line.startswith(start) for line in shown)
    return [shlex.split(line)[3:] for line in shown]
