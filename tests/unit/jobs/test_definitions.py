"""Schedules defined in code, and their system check."""

from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest
from django.contrib.admin.utils import flatten_fieldsets

from distcron_app import cron, every, job, once
from distcron_app.admin import fieldsets
from distcron_app.jobs import registry
from distcron_app.jobs.defined import defined_keys
from distcron_app.jobs.definitions import Definition, Options, default_key
from distcron_app.models import DEFINED_FIELDS, TIMETABLE_FIELDS, Schedule
from distcron_app.transfer.from_code.code_schedules import check_definitions, code_schedules
from tests.code import Code
from tests.messages import assert_mentions

NOON = datetime.fromisoformat("2027-01-04T12:00")  # naive, as a wall clock shows it
CALLED: list[Any] = [cron, every, once]


def row_of(definition: Definition) -> Schedule:
    job(name="shop.close_books", schedule=definition)(_close_books)
    (wanted,) = code_schedules(calendars={})
    assert wanted.problems == ()
    assert wanted.row is not None
    return wanted.row


def problem_of(*definitions: Definition) -> list[tuple[str, str, str]]:
    job(name="shop.close_books", schedule=definitions)(_close_books)
    return [(each.id, str(each.obj), each.msg) for each in check_definitions(None)]


def _close_books(batch: int = 100, day: date | None = None) -> None:
    """Close the books."""


# --- the call ---------------------------------------------------------------------------


def test_the_options_are_the_editable_fields() -> None:
    made_by_the_call = {*TIMETABLE_FIELDS} - {"timezone", "gap", "fold"}
    assert set(Options.__annotations__) == {*DEFINED_FIELDS} - made_by_the_call - {"job"}


def test_each_option_has_a_place_in_the_admin() -> None:
    assert set(Options.__annotations__) <= set(flatten_fieldsets(fieldsets.editable(None)))


@pytest.mark.parametrize("function", CALLED)
def test_unknown_keyword_suggests_the_closest_match(function: Any) -> None:
    with pytest.raises(TypeError) as caught:
        function(NOON if function is once else 5 if function is every else "* * * * *", overlp="x")
    assert f"{function.__name__}()" in str(caught.value)
    assert "'overlp'" in str(caught.value)
    assert "'overlap'" in str(caught.value)


def test_unknown_keyword_without_a_match_lists_the_options() -> None:
    with pytest.raises(TypeError, match="name, arguments, "):
        cron("* * * * *", zzz=1)  # type: ignore[call-arg]


def test_an_unknown_unit_is_refused_with_the_units() -> None:
    with pytest.raises(ValueError, match=r"'years'.*seconds, minutes, hours, days"):
        every(1, "years")  # type: ignore[arg-type]


def test_a_timedelta_has_its_own_unit() -> None:
    with pytest.raises(ValueError, match=r"timedelta.*'minutes'"):
        every(timedelta(seconds=30), "minutes")


@pytest.mark.parametrize("length", ["3s", "", "five"])
def test_a_length_that_is_not_a_number_is_refused_with_an_example(length: str) -> None:
    with pytest.raises(ValueError, match=rf"{length!r}.*every\(5, "):
        every(length)


@pytest.mark.parametrize("given", ["0 2 * * *", 5, ["0 2 * * *"], None])
def test_schedule_argument_accepts_only_definitions(given: Any, code: Code) -> None:
    with pytest.raises(TypeError, match=r"cron\(\).*every\(\).*once\(\)"):
        job(name="shop.close_books", schedule=given)(_close_books)


def test_a_definition_changes_nothing_for_the_job(code: Code) -> None:
    decorated = job(name="shop.close_books", schedule=cron("0 2 * * *"))(_close_books)
    assert decorated is _close_books
    assert registry.get("shop.close_books").source.startswith("tests.unit.jobs.test_definitions:")


# --- the resulting schedule -------------------------------------------------------------


def test_key_and_name_come_from_the_job(code: Code) -> None:
    row = row_of(cron("0 2 * * *"))
    assert (row.key, row.name, row.job) == (
        "shop-close-books",
        "Shop close books",
        "shop.close_books",
    )


@pytest.mark.parametrize(
    ("name", "key"),
    [("billing.close_invoices", "billing-close-invoices"), ("A.b__C-d.", "a-b-c-d")],
)
def test_a_default_key_is_a_slug(name: str, key: str) -> None:
    assert default_key(name) == key


def test_the_name_follows_a_given_key(code: Code) -> None:
    row = row_of(cron("0 2 * * *", key="month_end"))
    assert (row.key, row.name) == ("month_end", "Month end")


def test_omitted_options_use_the_form_defaults(code: Code, settings: Any) -> None:
    settings.TIME_ZONE = "Asia/Makassar"
    row = row_of(cron("0 2 * * *"))
    assert (row.timezone, row.overlap, row.max_attempts) == ("Asia/Makassar", "skip", 1)


def test_several_rules_are_one_schedule(code: Code) -> None:
    row = row_of(cron("0 2 * * *", "30 14 * * sat"))
    assert row.cron == "0 2 * * *\n30 14 * * sat"


@pytest.mark.parametrize(
    ("definition", "seconds"),
    [
        (every(30), 30),
        (every(5, "minutes"), 300),
        (every("5", "minutes"), 300),
        (every(2, "hours"), 7200),
        (every(timedelta(minutes=1, seconds=30)), 90),
    ],
)
def test_elapsed_time_is_counted_from_1970(
    definition: Definition, seconds: int, code: Code
) -> None:
    row = row_of(definition)
    assert (row.kind, row.interval_seconds) == ("interval", seconds)
    assert row.interval_anchor == datetime(1970, 1, 1, tzinfo=UTC)


def test_days_keep_the_time_of_day_of_their_start(code: Code) -> None:
    row = row_of(every(2, "weeks", start=NOON, timezone="Asia/Jakarta"))
    assert (row.kind, row.calendar_every, row.calendar_unit) == ("calendar", 2, "weeks")
    assert row.first_after(datetime(2027, 1, 5, tzinfo=UTC)) == datetime(
        2027, 1, 18, 5, 0, tzinfo=UTC
    )


def test_once_has_a_single_occurrence(code: Code) -> None:
    row = row_of(once(datetime(2027, 1, 4, tzinfo=UTC)))
    assert (row.kind, row.run_at) == ("once", datetime(2027, 1, 4, tzinfo=UTC))


def test_lists_and_exceptions_become_the_text_that_is_stored(code: Code) -> None:
    row = row_of(
        cron(
            "0 2 * * *",
            max_attempts=3,
            backoff="list",
            backoff_delays=[10, 60, 300],
            retry_on=[TimeoutError, "shop.errors.Busy"],
        )
    )
    assert row.backoff_delays == "10, 60, 300"
    assert row.retry_on == "builtins.TimeoutError\nshop.errors.Busy"


def test_arguments_may_be_python_values(code: Code) -> None:
    row = row_of(cron("0 2 * * *", arguments={"batch": 5, "day": date(2027, 1, 4)}))
    assert row.arguments == {"batch": 5, "day": "2027-01-04"}


# --- the check --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("definition", "terms"),
    [
        (cron("0 25 * * *"), ["cron", "Hour '25'", "0 to 23"]),
        (cron(), ["cron"]),
        (cron("0 2 30 2 *"), ["cron", "'0 2 30 2 *'", "never runs"]),
        (cron("0 2 * * *", timezone="Jakrta"), ["timezone", "Unknown", "'Jakrta'"]),
        (cron("0 2 * * *", timezone=7), ["timezone", "got 7"]),  # type: ignore[arg-type]
        (every(0), ["interval_seconds", "'0'"]),
        (every(timedelta(seconds=1.5)), ["interval_seconds", "got 1.5"]),
        (every(5, start=NOON), ["interval_anchor", "datetime.datetime(2027, 1, 4, 12, 0)"]),
        (every(1, "days"), ["calendar_start", "missing"]),
        (every(1, "days", start=NOON.replace(tzinfo=UTC)), ["calendar_start", "2027-01-04"]),
        (every(0, "days", start=NOON), ["calendar_every", "'0'"]),
        (once(NOON), ["run_at", "datetime.datetime(2027, 1, 4, 12, 0)"]),
        (
            cron("0 2 * * *", overlap="queue"),
            ["overlap", "'queue'", "skip, queue_one, queue_all, replace, allow"],
        ),
        (cron("0 2 * * *", max_attempts=0), ["max_attempts"]),
        (cron("0 2 * * *", max_queued=-1), ["max_queued"]),
        (cron("0 2 * * *", max_queued=None), ["max_queued", "null"]),  # type: ignore[arg-type]
        (cron("0 2 * * *", lock_level="gold"), ["lock_level"]),
        (cron("0 2 * * *", key="no slug"), ["key"]),
        (cron("0 2 * * *", key="x" * 101), ["key"]),
        (
            cron("0 2 * * *", arguments={"bach": 5}),
            ["arguments", "bach", "not a parameter", "batch"],
        ),
        (cron("0 2 * * *", arguments=[5]), ["arguments", "must be"]),  # type: ignore[arg-type]
        (cron("0 2 * * *", calendar=7), ["calendar", "got 7"]),  # type: ignore[arg-type]
        (cron("0 2 * * *", starts_at=NOON), ["starts_at", "datetime.datetime(2027, 1, 4, 12, 0)"]),
    ],
)
def test_check_reports_location_field_and_problem(
    definition: Definition, terms: list[str], code: Code
) -> None:
    ((code_id, place, message),) = problem_of(definition)
    assert code_id == ("distcron.E031" if terms[0] == "key" else "distcron.E030")
    assert place.startswith("tests.unit.jobs.test_definitions:")
    problem = message.partition(": ")[2]
    assert problem.startswith(f"{terms[0]}: ")
    assert_mentions(problem, *terms)


def test_check_accepts_valid_definitions(code: Code) -> None:
    assert problem_of(cron("0 2 * * *", calendar="holidays"), every(5, key="often")) == []


def test_check_does_not_repeat_errors_about_invalid_settings(code: Code, settings: Any) -> None:
    settings.DISTCRON = {"THREDS": 3}
    assert problem_of(cron("0 25 * * *")) == []


def test_two_definitions_need_two_keys(code: Code) -> None:
    ((code_id, _place, message),) = problem_of(cron("0 2 * * *"), every(5), every(6, key="six"))
    assert code_id == "distcron.E031"
    assert_mentions(message, "'shop-close-books'", "2", "tests.unit.jobs.test_definitions")
    assert defined_keys() == {"shop-close-books", "six"}


def test_the_values_of_all_definitions_are_checked_at_once(code: Code) -> None:
    found = problem_of(cron("bad", overlap="x", max_active="y"), every(0, key="often"))  # type: ignore[arg-type]
    fields = [message.split(": ")[1] for _id, _place, message in found]
    assert fields == ["interval_seconds", "overlap", "max_active"]
