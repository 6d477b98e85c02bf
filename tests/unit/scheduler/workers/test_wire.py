"""The messages between a node and its workers keep their format, whatever the records become."""

import json
import runpy
from collections import namedtuple
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from distcron_app.jobs.context import EarlierAttempt, ParentRun
from distcron_app.workers import wire as current
from distcron_app.workers.attempts import runner

NINE = datetime(2026, 1, 31, 9, tzinfo=UTC)
NINE_TEXT = "2026-01-31T09:00:00+00:00"
BASIC = {
    **{"run_id": 1, "schedule_id": 2, "schedule_key": "key", "job": "job", "arguments": {"a": "é"}},
    **{"scheduled_at": NINE, "attempt": 3, "fencing_token": 4, "owner_token": "o", "delivery": "d"},
}
OPTIONAL = {
    **{"transaction_lock": "lock", "last_checkpoint": [5], "own_process": True},
    **{"timeout_seconds": 6, "timeout_cause": "run", "kill_grace_seconds": 7, "memory_limit_mb": 8},
    "recovered_from": EarlierAttempt(number=1, reason="node_died", checkpoint={"page": 3}),
    "parent": ParentRun(
        run_id=9, attempt=2, schedule_key="load", state="failed", reason="error", scheduled_at=NINE
    ),
}
BASIC_VALUES = [1, 2, "key", "job", {"a": "é"}, NINE_TEXT, 3, 4, "o", "d"]
UNSET = ["", None, False, None, "", 10.0, None, False, None, None]
EARLIER = {"number": 1, "node": "", "reason": "node_died", "checkpoint": {"page": 3}}
OPTIONAL_VALUES = [
    *("lock", [5], True, 6, "run", 7, 8, False),
    EARLIER | {"progress_percent": None, "progress_message": ""},
    [9, 2, "load", "failed", "error", NINE_TEXT, None],
]
ENDED = {"run_id": 1, "fencing_token": 2, "state": "failed", "seconds": 3.0}
DETAILS = {
    **{"reason": "r", "result": [4], "error": "e", "fingerprint": "f", "output": "o"},
    **{"traceback": "t", "exceptions": ("E",), "retry_seconds": 5.0, "is_logged": True},
}
LOGGED = {"logged_error_count": 6, "first_logged_error": "first"}
ENDED_VALUES = [1, 2, "failed", 3.0]
DETAIL_VALUES = ["r", [4], "e", "f", "o", "t", False, ["E"], 5.0, True, False]


def rearranged(record):
    """Return a record with one more field, and with its fields in the opposite order."""
    defaults = {**record._field_defaults, "notes": ""}
    required = [name for name in record._fields if name not in defaults]
    names = [*reversed(required), *reversed(defaults)]
    return namedtuple(record.__name__, names, defaults=reversed(defaults.values()))


@pytest.fixture
def later_release(monkeypatch):
    """The module in a release that has rearranged both records."""
    with monkeypatch.context() as patch:
        patch.setattr(runner, "Assignment", rearranged(runner.Assignment))
        patch.setattr(runner, "Outcome", rearranged(runner.Outcome))
        return SimpleNamespace(**runpy.run_path(current.__file__))


@pytest.fixture(params=["current", "rearranged"])
def wire(request, later_release):
    return current if request.param == "current" else later_release


def as_json(value):
    return json.loads(json.dumps(value))


def commands(wire, *batch):
    return as_json(list(wire.assignment_commands(batch)))


def received(wire, sent):
    reader = wire.AssignmentReader()
    return [each for command, payload in sent for each in reader.feed(command, payload)]


@pytest.mark.parametrize(
    ("fields", "values"),
    [(BASIC, BASIC_VALUES + UNSET), (BASIC | OPTIONAL, BASIC_VALUES + OPTIONAL_VALUES)],
    ids=["basic", "optional"],
)
def test_an_assignment_keeps_its_format(wire, fields, values):
    assignment = wire.Assignment(**fields)
    assert commands(wire, assignment) == [["run", [values]]]
    assert received(wire, [["run", [values]]]) == [assignment]


def test_a_worker_reads_an_assignment_without_its_optional_fields(wire):
    assert received(wire, [["run", [BASIC_VALUES]]]) == [wire.Assignment(**BASIC)]


def test_a_new_field_reaches_the_worker_of_each_run_that_sets_it(later_release):
    batch = [
        later_release.Assignment(**BASIC | {"run_id": pk}, notes=notes)
        for pk, notes in enumerate(["hello", "", "again"])
    ]
    assert received(later_release, commands(later_release, *batch)) == batch


def test_a_worker_ignores_a_field_of_a_later_release(later_release):
    sent = commands(
        later_release, later_release.Assignment(**BASIC, notes="hello", fail_on_logged_error=True)
    )
    assert received(current, sent) == [current.Assignment(**BASIC, fail_on_logged_error=True)]


def test_named_fields_precede_their_runs(wire):
    assignment = wire.Assignment(**BASIC, fail_on_logged_error=True)
    sent = [["extras", [[1, {"fail_on_logged_error": True}]]], ["run", [BASIC_VALUES + UNSET]]]
    assert commands(wire, assignment) == sent
    assert received(wire, sent) == [assignment]


def test_a_later_attempt_does_not_inherit_named_fields():
    strict = current.Assignment(**BASIC, fail_on_logged_error=True)
    plain = current.Assignment(**BASIC)
    sent = commands(current, strict) + commands(current, plain)
    assert received(current, sent) == [strict, plain]


@pytest.mark.parametrize(
    ("fields", "values"),
    [
        (ENDED, ENDED_VALUES),
        (ENDED | DETAILS, ENDED_VALUES + DETAIL_VALUES),
        (ENDED | DETAILS | LOGGED, [*ENDED_VALUES, *DETAIL_VALUES, 6, "first"]),
    ],
    ids=["basic", "details", "logged"],
)
def test_an_outcome_keeps_its_format(wire, fields, values):
    outcome = wire.Outcome(**fields)
    sent = as_json(wire.encode_outcome(outcome))
    assert sent[: len(values)] == values
    assert wire.decode_outcome(sent) == wire.decode_outcome(values) == outcome


def test_a_new_field_of_an_outcome_reaches_only_a_node_that_can_read_it(later_release):
    outcome = later_release.Outcome(**ENDED, **LOGGED, notes="hello")
    values = as_json(later_release.encode_outcome(outcome))
    assert later_release.decode_outcome(values) == outcome
    assert current.decode_outcome(values) == current.Outcome(**ENDED, **LOGGED)
