"""``schedulerctl runs``."""

import json
from datetime import UTC, datetime

import pytest
from pytest_django import DjangoAssertNumQueries

from tests.factories import make_invoice_schedule, make_past_run
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def runs() -> None:
    mail = make_invoice_schedule(
        "mail", name="Weekly digest", job="project.demo.heartbeat", arguments={}
    )
    make_past_run(mail, "failed", id=1, error="OSError: The mail server answered 451")
    make_past_run(mail, "succeeded", id=2, queue="slow", due_at=datetime(2020, 1, 1, tzinfo=UTC))
    make_past_run(make_invoice_schedule(), "lost", id=3, error="\x1b[31mred")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("words", "ids"),
    [
        ([], [3, 2, 1]),
        (["mail"], [2, 1]),
        (["--state", "failed", "--state", "lost"], [3, 1]),
        (["--search", "MAIL SERVER"], [1]),
        (["--search", "weekly"], [2, 1]),
        (["--search", "heartbeat", "--state", "succeeded"], [2]),
        (["--search", "%"], []),
        (["--job", "project.demo.invoice_close"], [3]),
        (["--queue", "slow"], [2]),
        (["--trigger", "chain"], []),
        (["--since", "1h"], [3, 1]),
    ],
)
def test_filters(words: list[str], ids: list[int]) -> None:
    assert [run["id"] for run in ctl("runs", *words, "--json").data["runs"]] == ids


def test_paging_continues_from_the_printed_cursor() -> None:
    assert "--before 2" in ctl("runs", "-n", "2").error
    assert ctl("runs", "-n", "2", "--json").data["older"] == 2
    last = ctl("runs", "--before", "2", "--json").data
    assert ([run["id"] for run in last["runs"]], last["older"]) == ([1], None)


def test_jsonl_has_one_run_per_line(django_assert_max_num_queries: DjangoAssertNumQueries) -> None:
    with django_assert_max_num_queries(3):
        assert [json.loads(line)["id"] for line in ctl("runs", "--jsonl").lines] == [3, 2, 1]


def test_the_table_escapes_errors() -> None:
    row = ctl("runs", "--no-header").lines[0].split()
    assert (row[:2], row[-1]) == (["3", "invoice-close"], "\\x1b[31mred")


def test_invalid_filters_are_rejected() -> None:
    assert (ctl("runs", "nope").code, ctl("runs", "--since", "soon").code) == (4, 2)
