"""Every subcommand that changes something takes ``--yes``, ``--reason`` and ``--dry-run``."""

import argparse
import uuid

import pytest

from distcron_app.management.commands.schedulerctl import Command
from distcron_app.models import AuditEntry, NodeRestart
from tests.factories import make_node
from tests.integration.schedulerctl import ctl

FLAGS = {"--yes", "--reason", "--dry-run"}
CHANGE_NOTHING = {
    *("list", "show", "next", "explain", "forecast", "jobs", "runs", "logs", "output", "tail"),
    *("failures", "backfills", "backfills show", "status", "doctor", "test-notify", "nodes"),
    *("locks", "locks ttl", "export", "export-crontab", "audit", "token", "partitions", "bench"),
    "schema",
}


def parsers(parser, *words):
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, child in action.choices.items():
                yield " ".join([*words, name]), child
                yield from parsers(child, *words, name)


def test_a_subcommand_has_all_of_the_flags_unless_it_changes_nothing():
    root = Command().create_parser("manage.py", "schedulerctl")
    found = {name: FLAGS & parser._option_string_actions.keys() for name, parser in parsers(root)}
    assert found == {name: set() if name in CHANGE_NOTHING else FLAGS for name in found}


@pytest.mark.django_db
def test_a_dry_restart_requests_nothing():
    make_node("web-1", parent_id=uuid.uuid4())
    answer = ctl("restart", "--dry-run", "--yes", "--json")
    assert (answer.code, [each["node"] for each in answer.data["nodes"]]) == (0, ["web-1"])
    assert not NodeRestart.objects.exists() and not AuditEntry.objects.exists()


@pytest.mark.parametrize("words", [["sync"], ["token", "create", "admin", "--name=ci"]])
def test_the_reason_is_recorded(admin_user, words):
    assert ctl(*words, "--reason=release 7", "--yes").code == 0
    assert {each.reason.partition(";")[0] for each in AuditEntry.objects.all()} == {"release 7"}
