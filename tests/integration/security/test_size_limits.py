"""Oversized input is refused before it is parsed, converted or displayed."""

import json
from datetime import datetime

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import job
from distcron_app.forms.arguments import format_json
from distcron_app.jobs.commands import command_names
from distcron_app.operations.actor import Actor
from distcron_app.operations.batches import parse_ids
from distcron_app.operations.tokens import create_token
from distcron_app.parsing.calendars import read_file
from distcron_app.timetable.ical import Zones
from distcron_app.timetable.ical_source import split_source
from distcron_app.transfer.importer import ImportEntry
from distcron_app.transfer.plans import import_schedules
from tests.factories import make_schedule

pytestmark = pytest.mark.django_db

ADD = "/admin/distcron/schedule/add/"
PREVIEW = "/admin/distcron/schedule/preview/"
FORM = {"name": "New", "job": "tests.sized", "kind": "cron", "cron": "0 2 * * *", "timezone": "UTC"}
INPUTS = {"arguments_of": "tests.sized", "arguments": "{}", "arguments_shown": "{}"}
TOO_LARGE = "at most 16384 bytes"
REPEATED_KEY = json.dumps(dict.fromkeys(range(20_000), 0))[:-1] + ', "19999": 1}'


@job(name="tests.sized")
def sized(text: str = "", numbers: list[int] | None = None) -> None:
    """Take a text and a list."""


@pytest.fixture
def api(client, admin_user, settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    make_schedule("sized", job="tests.sized")
    _token, text = create_token(admin_user, "test", actor="ops", via="cli")

    def send(method, path, body):
        url, headers = f"/cron/api/schedules/sized{path}", {"Authorization": f"Bearer {text}"}
        return client.generic(method, url, json.dumps(body), "application/json", headers=headers)

    return send


def test_size_of_arguments_is_checked_before_their_keys(api):
    response = api("POST", "/run", {"arguments": REPEATED_KEY})

    assert response.status_code == 400
    assert TOO_LARGE in response.json()["error"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("text", "message"),
    [(REPEATED_KEY, TOO_LARGE), ('{"text": ' + "9" * 5000 + "}", "4300 digits")],
    ids=["many keys", "huge number"],
)
def test_form_refuses_oversized_json(admin_client, text, message):
    response = admin_client.post(ADD, FORM | {"arguments": text})

    assert message in response.context["adminform"].form.errors["arguments"][0]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "arguments",
    [{"numbers": [0] * 8185}, {"text": "é" * 8186}, {"text": ",:]}" * 4093}],
    ids=["indented", "escaped", "punctuation"],
)
def test_arguments_that_just_fit_stay_valid_in_any_spelling(api, arguments):
    assert api("POST", "/run", {"arguments": json.dumps(arguments, indent=8)}).status_code == 200


@pytest.mark.parametrize(
    ("body", "code", "message"),
    [
        ({"tags": [""] * 25_000}, "invalid_input", "tags: The request body has more than 25000"),
        (dict.fromkeys(range(25_001), 0), "invalid_input", "more than 25000"),
        ({"tags": [[]] * 25_000}, "invalid_json", "more than 25000"),
        ({"arguments": {"numbers": [0] * 25_000}}, "invalid_input", TOO_LARGE),
    ],
    ids=["items", "keys", "lists", "arguments"],
)
def test_api_refuses_too_many_values(api, body, code, message):
    response = api("PATCH", "", body)

    assert (response.status_code, response.json()["code"]) == (400, code)
    assert message in response.json()["error"]


def test_punctuation_in_text_does_not_count_as_values(api):
    assert api("PATCH", "", {"notes": '"[],{}\\' * 25_000}).status_code == 200


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "text", ["1\n" * 9000, json.dumps([1] * 20_000)], ids=["lines", "JSON list"]
)
def test_oversized_list_input_is_not_converted(admin_client, text):
    response = admin_client.post(ADD, FORM | INPUTS | {"argument.numbers": text})

    form = response.context["adminform"].form
    assert json.loads(form.data["arguments"]) == {"numbers": text}
    assert TOO_LARGE in form.errors["arguments"][0]


@pytest.mark.tier("ci")
def test_huge_input_is_echoed_once(admin_client):
    text = "x" * 500_000

    response = admin_client.post(ADD, FORM | INPUTS | {"argument.text": text})

    assert TOO_LARGE in response.context["adminform"].form.errors["arguments"][0]
    assert response.text.count(text) == 1


def test_deep_json_is_not_indented():
    text = '{"a": ' + "[" * 100 + "0, 0" + "]" * 100 + "}"

    assert format_json(json.loads(text)) == text


def test_command_line_is_split_only_if_it_can_fit():
    quotes = ["'" * 16_000]

    assert command_names.split_args(command_names.join_args(quotes)) == quotes
    assert command_names.split_args("a " * 50_000) is None


def test_button_value_has_the_field_limit_of_a_form(admin_client):
    assert admin_client.post(PREVIEW, FORM | {"_set": "a=1&" * 2000}).status_code == 400


@pytest.mark.parametrize(
    "values",
    [
        {"concurrency_key": "{text}" * 100},
        {"concurrency_key": "{text}", "arguments": json.dumps({"text": "x" * 20_000})},
    ],
    ids=["template", "arguments"],
)
def test_preview_renders_no_concurrency_key_from_oversized_input(admin_client, values):
    assert "Concurrency key:" not in admin_client.post(PREVIEW, FORM | values).text


def import_links(schedule, links):
    entry = ImportEntry(key=schedule.key, origin="test", starts=links)
    return import_schedules([entry], Actor("test", None, "cli", ""))[0]


def test_links_are_replaced_without_a_query_for_each():
    def count(size):
        schedule, keys = make_schedule(), [make_schedule().key for _ in range(size)]
        before, after = ([(event, key) for key in keys] for event in ("failed", "skipped"))
        import_links(schedule, before)
        with CaptureQueriesContext(connection) as queries:
            import_links(schedule, after)
        assert set(schedule.links.values_list("event", "follower__key")) == {*after}
        return len(queries)

    assert count(2) == count(12)


def test_only_the_first_invalid_links_are_reported():
    links = [("failed", f"missing-{number}") for number in range(500)]

    assert len(import_links(make_schedule(), links).problems) == 50


def test_lines_of_a_calendar_file_are_counted_before_it_is_decoded():
    with pytest.raises(ValueError, match="200000 lines"):
        read_file(b"\xe9\n" * 200_002, timezone="UTC")


def test_zone_rules_of_a_calendar_file_are_not_expanded_from_the_year_one():
    def part(name, month, before, after):
        return (
            f"BEGIN:{name}\nDTSTART:00010101T020000\nRRULE:FREQ=YEARLY;BYMONTH={month};BYDAY=1SU\n"
            f"TZOFFSETFROM:+0{before}00\nTZOFFSETTO:+0{after}00\nEND:{name}\n"
        )

    parts = part("STANDARD", 10, 2, 1) + part("DAYLIGHT", 3, 1, 2)
    text = f"BEGIN:VCALENDAR\nBEGIN:VTIMEZONE\nTZID:X\n{parts}END:VTIMEZONE\nEND:VCALENDAR"
    definitions = split_source(text).zones

    zone = Zones(definitions).get("X", definitions[0][0])

    assert [datetime(year, 7, 1, tzinfo=zone).strftime("%z") for year in (1700, 1900, 2090)] == [
        "+0100",
        "+0200",
        "+0200",
    ]


def test_a_formset_with_more_rows_than_a_browser_can_post_is_refused(admin_client):
    rows = {"links-TOTAL_FORMS": 1000, "links-INITIAL_FORMS": 0}
    assert admin_client.post(ADD, FORM | rows).status_code == 400


@pytest.mark.parametrize("name", ["q", "o"])
def test_a_long_parameter_of_an_admin_list_is_refused(admin_client, name):
    assert admin_client.get("/admin/distcron/schedule/", {name: "1 " * 500}).status_code == 400


def test_repeated_and_invalid_ids_are_dropped_before_any_query():
    assert parse_ids(f"7,x,3,{'9' * 19},-1,{'7,' * 1000}") == [7, 3]
