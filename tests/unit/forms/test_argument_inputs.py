"""Argument inputs preserve unchanged values and convert edited ones to JSON."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, Literal, TypedDict
from zoneinfo import ZoneInfo

import pytest
from django.core.exceptions import ValidationError
from django.http import QueryDict

from distcron_app import job
from distcron_app.forms.arguments import build_panel, merge_inputs, refuse_conflicts
from distcron_app.jobs import registry

JAKARTA = ZoneInfo("Asia/Jakarta")


@dataclass
class Server:
    """Where something is sent.

    Args:
        host: Its name or address.
    """

    host: str
    port: int = 25
    tls: bool = True


class Window(TypedDict):
    days: int


class Size(Enum):
    SMALL = "s"
    LARGE = 3


@pytest.fixture(autouse=True)
def jobs(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(registry, "_jobs", {})

    @job(name="t.every")
    def every(
        text: str,
        count: int = 5,
        share: float = 0.5,
        price: Decimal | None = None,
        day: date | None = None,
        at: datetime | None = None,
        file: Path = Path("out.csv"),
        size: Size = Size.SMALL,
        language: Literal["en", "id"] = "en",
        dry: bool = False,
        loud: bool = True,
        maybe: bool | None = None,
        numbers: list[int] = [],  # noqa: B006
        options: dict[str, Any] | None = None,
        anything: Any = None,
        api_key: str = "k3y-of-the-code",
    ) -> None: ...

    @job(name="t.nested")
    def nested(
        server: Server,
        spare: Server | None = None,
        window: Window | None = None,
        usual: Server = Server("mail"),  # noqa: B008
    ) -> None: ...

    @job(name="t.other")
    def other(text: str = "") -> None: ...

    yield


def submitted_data(
    arguments: dict[str, Any], name: str = "t.every", **typed: str | None
) -> QueryDict:
    """Return the data that a browser would submit for the inputs, with ``typed`` entered."""
    text = json.dumps(arguments)
    shown = build_panel({"job": name, "arguments": text})
    data = QueryDict(mutable=True)
    data.update({"job": name, "arguments": text, **shown.hidden})
    for each in shown.inputs:
        if each.control != "check" or each.text == "true":
            data[each.name] = each.text.replace("\n", "\r\n")
    for key, value in typed.items():
        if value is None:
            del data[f"argument.{key}"]
        else:
            data[f"argument.{key}"] = value
    return data


def merged_arguments(data: QueryDict) -> Any:
    merge_inputs(data, JAKARTA)
    return json.loads(data["arguments"])


@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"text": "", "count": 5, "loud": True, "dry": False, "price": None},
        {"text": "a\nb", "count": "5", "share": 1, "price": "1.50", "day": "2027-02-30"},
        {"day": "2027-02-28", "at": "2027-02-28T08:00:00+07:00", "size": 3, "language": "xx"},
        {"numbers": [1, 2], "options": {"a": [1]}, "anything": "5", "maybe": False, "dry": "no"},
        {"numbers": [], "anything": 5, "size": "s", "maybe": None, "file": "a/b", "extra": 1},
        {"numbers": ["1", ""], "anything": ["x"], "options": "{}", "text": 5, "count": True},
    ],
)
def test_untouched_inputs_change_nothing(arguments: dict[str, Any]) -> None:
    assert merged_arguments(submitted_data(arguments)) == arguments


@pytest.mark.parametrize(
    ("name", "typed", "value"),
    [
        ("text", "007", "007"),
        ("count", " 7 ", 7),
        ("count", "many", "many"),
        ("share", "2.5", 2.5),
        ("price", "12.50", "12.50"),
        ("day", "2027-01-31", "2027-01-31"),
        ("at", "2027-01-31T08:00", "2027-01-31T08:00:00+07:00"),
        ("at", "tomorrow", "tomorrow"),
        ("file", "a.csv", "a.csv"),
        ("size", "3", 3),
        ("language", '"id"', "id"),
        ("dry", "true", True),
        ("loud", None, False),
        ("maybe", "false", False),
        ("numbers", "1\r\n2\r\n", [1, 2]),
        ("numbers", "[3, 4]", [3, 4]),
        ("options", '{"a": 1}', {"a": 1}),
        ("anything", "plain words", "plain words"),
        ("anything", "[1]", [1]),
    ],
)
def test_input_is_converted_to_its_json_type(name: str, typed: str | None, value: Any) -> None:
    assert merged_arguments(submitted_data({"text": "x"}, **{name: typed}))[name] == value


def test_an_emptied_input_leaves_the_default_to_the_job() -> None:
    assert merged_arguments(submitted_data({"text": "x", "count": 9}, count="")) == {"text": "x"}


@pytest.mark.parametrize(
    ("typed", "edited", "merged"),
    [
        ({"count": "2"}, {"count": 1, "region": "us"}, {"count": 2, "region": "us"}),
        ({"dry": "true", "loud": None}, {"count": 3}, {"count": 3, "dry": True, "loud": False}),
        ({"count": ""}, {"count": 1, "text": "a"}, {"text": "a"}),
        ({"count": "3"}, {"count": 3}, {"count": 3}),
        (
            {"count": None, "loud": None},
            {"count": 3},
            {"count": 3},
        ),  # a program posts only the JSON
    ],
)
def test_edits_of_the_inputs_and_of_the_json_both_apply(typed, edited, merged) -> None:
    data = submitted_data({"count": 1, "region": "eu"}, **typed)
    data["arguments"] = json.dumps(edited)
    assert merged_arguments(data) == merged
    refuse_conflicts(data)


def test_edits_of_one_record_are_merged_by_field() -> None:
    data = submitted_data({"server": {"host": "a"}}, "t.nested", **{"server.port": "465"})
    data["arguments"] = '{"server": {"host": "b"}}'
    assert merged_arguments(data) == {"server": {"host": "b", "port": 465}}


@pytest.mark.parametrize(
    ("typed", "edited"), [("2", '{"count": 3}'), ("2", "{}"), ("", '{"count": 3}')]
)
def test_contradicting_edits_are_refused(typed, edited) -> None:
    data = submitted_data({"count": 1}, count=typed)
    data["arguments"] = edited
    merge_inputs(data, JAKARTA)
    with pytest.raises(ValidationError, match="“count” has one value"):
        refuse_conflicts(data)


def test_switching_jobs_keeps_matching_arguments_and_switching_back_restores_all() -> None:
    data = submitted_data({}, text="hello", count="7")
    data["job"] = "t.other"
    assert merged_arguments(data) == {"text": "hello"}
    kept = submitted_data({"text": "hello"}, "t.other")
    kept["arguments_kept"], kept["job"] = data["arguments_kept"], "t.every"
    assert merged_arguments(kept) == {"text": "hello", "count": 7}


def test_unchecked_required_checkbox_is_false() -> None:
    @job(name="t.decide")
    def decide(really: bool) -> None: ...

    assert merged_arguments(submitted_data({}, "t.decide")) == {"really": False}
    data = submitted_data({}, "t.decide")
    data["arguments"] = '{"really": true}'
    assert merged_arguments(data) == {"really": True}


def test_a_default_that_is_secret_is_not_shown() -> None:
    shown = {each.label: each for each in build_panel({"job": "t.every", "arguments": "{}"}).inputs}
    assert "k3y" not in str(shown["api_key"])
    assert shown["count"].default == "5" and shown["language"].default == "en"


def test_missing_values_are_reported_only_after_submission() -> None:
    data = {"job": "t.every", "arguments": "{}"}
    assert [each.problem for each in build_panel(data).inputs if each.problem] == []
    assert build_panel(data, is_checked=True).inputs[0].problem == "is required."
    assert build_panel({**data, "arguments_checked": "1"}).inputs[0].problem == "is required."


# --- dataclasses and TypedDicts -----------------------------------------------------------


def test_each_field_of_a_record_has_an_input() -> None:
    shown = build_panel(
        {"job": "t.nested", "arguments": '{"server": {"host": "a"}}'}, is_checked=True
    )
    rows = {each.label: (each.control, each.text, each.default) for each in shown.inputs}
    assert rows["server.host"] == ("text", "a", "")
    assert rows["server.port"] == ("text", "", "25")
    assert rows["spare.tls"][0] == "check"
    assert rows["window.days"][0] == "text"
    # A parameter whose default is a whole record is shown as JSON.
    assert rows["usual"] == ("area", "", '{"host": "mail", "port": 25, "tls": true}')
    assert next(each.help for each in shown.inputs) == "Its name or address."
    assert [each.problem for each in shown.inputs if each.problem] == []


def test_record_is_written_if_any_field_is_filled_in() -> None:
    stored = {"server": {"host": "a"}}
    assert merged_arguments(submitted_data(stored, "t.nested")) == stored
    typed = merged_arguments(
        submitted_data(stored, "t.nested", **{"server.port": "465", "spare.host": "b"})
    )
    assert typed == {"server": {"host": "a", "port": 465}, "spare": {"host": "b"}}
    assert merged_arguments(submitted_data(typed, "t.nested", **{"spare.host": ""})) == {
        "server": typed["server"]
    }


def test_record_reports_the_missing_field() -> None:
    missing = build_panel({"job": "t.nested", "arguments": "{}"}, is_checked=True).inputs
    assert [each.label for each in missing if each.problem] == ["server.host"]
    # With more than its fields it is shown as JSON, so that nothing is lost.
    more = build_panel({"job": "t.nested", "arguments": '{"server": {"host": "a", "x": 1}}'}).inputs
    assert (more[0].label, more[0].control) == ("server", "area")
    assert "x" in more[0].problem
