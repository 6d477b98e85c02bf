"""Accepted cron expressions, their canonical form, and each error with its fix."""

import random
import re
import string
import threading
from datetime import UTC, datetime

import pytest

from distcron_app.errors import TimetableError
from distcron_app.timetable import rules as time_rules
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import canonical
from distcron_app.timetable.kinds import Cron
from tests.cost import at_most_calls
from tests.messages import assert_mentions


def refusal(expression: str) -> TimetableError:
    with pytest.raises(TimetableError) as caught:
        time_rules.build(kind="cron", cron=expression)
    assert caught.value.field == "cron"
    return caught.value


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0 9 * * 1-5", "0 9 * * 1-5"),
        ("  00\t09  *  jAn   mOn ", "0 9 * jan mon"),
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 1 *"),
        (" @Annually ", "0 0 1 1 *"),
        ("*/5 1-9/02 L * *", "*/5 1-9/2 l * *"),
        ("0 0 * * SUN#5,L5", "0 0 * * sun#5,l5"),
        ("0 0 1,L * *", "0 0 1,l * *"),
        ("0 0 * * sat-sun", "0 0 * * sat-sun"),
        ("*/59 */23 */31 */12 */7", "*/59 */23 */31 */12 */7"),
        ("0 0 13 * &FRI,Sat", "0 0 13 * &fri,sat"),
    ],
)
def test_canonical_text(text: str, expected: str) -> None:
    assert canonical(text) == expected
    assert canonical(expected) == expected


@pytest.mark.parametrize(
    ("expression", "terms"),
    [
        ("", ["empty", "five fields"]),
        ("* * * *", ["five fields", "got 4", "weekday missing"]),
        ("@reboot", ["'@reboot'", "not supported", "'once'"]),
        ("@every 1s", ["every 1 second."]),
        ("* * * * * ?", ["interval of 1 second."]),
        ("@every 5m", ["'@every'", "interval", "300 seconds"]),
        ("@every 1h30m10s", ["'@every'", "interval", "5410 seconds"]),
        ("@every fortnight", ["'@every'", "interval", "N seconds"]),
        ("* * *", ["five fields", "got 3. Write"]),
        ("@fortnightly", ["'@fortnightly'", "unknown alias", "@hourly", "@annually"]),
        ("*/0 * * * *", ["Minute '*/0'", "step", "1 or more"]),
        ("? 0 * * 1", ["Minute '?'", "not supported", "*"]),
        ("0 0 L-31 * *", ["Day 'l-31'", "at most 30"]),
        ("0 0 L-3W * *", ["Day 'l-3w'", "single day"]),
        ("0 0 1W,15W * *", ["Day '1w'", "single day", "15W"]),
        ("0 0 * * FRIL", ["Weekday 'fril'", "L5"]),
        ("0 0 * * 5L", ["Weekday '5l'", "L5"]),
        ("0 0 * * mondays", ["Weekday 'mondays'", "mon"]),
        ("0 0 * janvier *", ["Month 'janvier'", "jan"]),
        ("0 0 * * 5#6", ["Weekday '5#6'", "1 to 5"]),
        ("0 0 * * 1,5#3", ["Weekday '1,5#3'", "mixes", "two schedules"]),
        ("60 * * * *", ["Minute '60'", "0 to 59"]),
        ("0 0 0 * *", ["Day '0'", "1 to 31"]),
        ("0 0 * * 8", ["Weekday '8'", "0 to 7"]),
        ("1, * * * *", ["Minute", "empty item", "comma"]),
        ("/5 * * * *", ["Minute '/5'", "unexpected", "*, 0, 0-59, */2"]),
        ("*-5 * * * *", ["Minute '*-5'", "unexpected", "*, 0, 0-59, */2"]),
        ("-5 * * * *", ["Minute '-5'", "unexpected", "*, 0, 0-59, */2"]),
        ("L * * * *", ["Minute 'l'", "unexpected", "*, 0, 0-59, */2"]),
        ("0 0 L5 * *", ["Day 'l5'", "unexpected", "*, 15, 1-7, */2, L"]),
        ("0 0 5#3 * *", ["Day '5#3'", "unexpected", "*, 15, 1-7, */2, L"]),
        ("0 0 * * L", ["Weekday 'l'", "unexpected", "*, 1-5, mon, 5#3, L5"]),
        ("1_0 * * * *", ["character '_'", "digits"]),
        ("0 0 30 2 *", ["'0 0 30 2 *'", "never runs", "day 30", "L"]),
        ("0 0 */28 2 1#3", ["'0 0 */28 2 1#3'", "never runs", "no date matches"]),
    ],
)
def test_error_names_the_token_and_the_fix(expression: str, terms: list[str]) -> None:
    assert_mentions(refusal(expression), *terms)


def test_number_instead_of_a_hash_is_that_of_the_schedule() -> None:
    found = set()
    for name in range(300):
        with pytest.raises(TimetableError) as caught:
            time_rules.build(kind="cron", cron="H * * * *", spread_key=f"schedule {name}")
        found.add(str(caught.value).rpartition("Write ")[2])
    assert len(found) > 50


def test_hash_in_ranges_and_steps_stays_in_them() -> None:
    for name in range(60):
        with pytest.raises(TimetableError) as caught:
            canonical("H(10-49)/10 * * * *", spread_key=str(name))
        fix = str(caught.value).rpartition("Write ")[2].removesuffix(".")
        assert re.fullmatch(r"'1[0-9]-49/10 \* \* \* \*'", fix)


@pytest.mark.parametrize("character", ["+", ".", "\n", "\x00", "\u00b9", "\u0660", "(", "é", "\r"])
def test_character_outside_the_grammar_is_named(character: str) -> None:
    error = refusal(f"{character}5 * * * *")
    assert error.token == character
    assert error.position == 0


def test_error_carries_the_token_and_its_offset() -> None:
    error = refusal("0  9 1,77 *   *")
    assert (error.token, error.position) == ("77", 6)


def test_text_of_201_characters_is_refused_by_length() -> None:
    text = "0," * 95 + "0 * * * *"
    assert canonical(text + " " * (200 - len(text))).endswith("0 * * * *")
    message = str(refusal(text + " " * (201 - len(text))))
    assert "201" in message and "200" in message


@pytest.mark.parametrize("value", [None, 5, b"* * * * *", ["*"]])
def test_value_that_is_not_text_is_refused(value: object) -> None:
    with pytest.raises(TimetableError, match="must be a string"):
        canonical(value)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "text",
    [
        "0," * 100_000 + "0 * * * *",
        "*" * 1_000_000,
        " " * 1_000_000,
        "1#5," * 10_000,
        "0-59," * 38 + "0 * * * *",
        "*/" + "9" * 190,
        "0 0 * * 1#" + "9" * 180,
        "5-" + "9" * 150 + "/" + "9" * 30 + " * * * *",
        "\u0661" * 200,
        "h" * 199,
        "@" * 200,
        "0 0 31 4,6,9,11 *",
        "0 0 */29 2 1#4",
    ],
)
def test_hostile_text_is_handled_with_little_work(text: str) -> None:
    with at_most_calls(50_000):
        try:
            time_rules.build(kind="cron", cron=text)
        except TimetableError as error:
            assert len(str(error)) < 400


@pytest.mark.tier("ci")
def test_any_text_is_accepted_or_raises_timetable_error() -> None:
    pick = random.Random("fuzz")
    alphabet = string.printable + "\u00e9\u0660*,-/#L0123456789     "
    for _ in range(3000):
        text = "".join(pick.choice(alphabet) for _ in range(pick.randint(0, 24)))
        try:
            canonical(text)
        except TimetableError:
            continue


def test_wildcard_rule_is_one_whose_minute_or_hour_starts_with_a_star() -> None:
    wildcards = {
        text: fields(text).wildcard
        for text in ["*/5 2 * * *", "5 * * * *", "5 */2 * * *", "0 0-23 * * *", "0-59 2 * * *"]
    }
    assert list(wildcards.values()) == [True, True, True, False, False]


def test_day_fields_are_ored_unless_one_starts_with_a_star() -> None:
    ored = [
        fields(f"0 0 {days}").day_or
        for days in ["13 * 5", "1-31 * 1", "1 * 0-6", "*/2 * 1", "1 * */2", "* * 1", "1 * *"]
    ]
    assert ored == [True, True, True, False, False, False, False]


def test_ampersand_before_the_weekday_requires_both_day_fields() -> None:
    friday_13th = time_rules.build(kind="cron", cron="0 0 13 * &fri", timezone="UTC")
    first = friday_13th.next_after(datetime(2026, 1, 1, tzinfo=UTC))
    assert first == datetime(2026, 2, 13, tzinfo=UTC)
    assert friday_13th.next_after(first) == datetime(2026, 3, 13, tzinfo=UTC)
    assert friday_13th.next_after(datetime(2026, 3, 13, tzinfo=UTC)).month == 11


@pytest.mark.parametrize("days", ["&13 * *", "13 * fri,&sat", "13 * &", "13 * &&fri"])
def test_an_ampersand_elsewhere_is_refused(days: str) -> None:
    refusal(f"0 0 {days}")


def test_fields_expand_ranges_steps_names_and_specials() -> None:
    found = fields("*/20 22-23 15,L jan,dec 5#3,L0")
    assert found.minutes == {0, 20, 40}
    assert found.hours == {22, 23}
    assert found.days == {15}
    assert found.last_day
    assert found.months == {1, 12}
    assert found.weekdays == frozenset()
    assert found.nth_weekdays == {(5, 3)}
    assert found.last_weekdays == {0}


def test_weekday_7_is_sunday() -> None:
    assert fields("0 0 * * 5-7").weekdays == {0, 5, 6}
    assert fields("0 0 * * 7").weekdays == {0}
    assert fields("0 0 * * 7#2").nth_weekdays == {(0, 2)}
    assert fields("0 0 * * sat-sun").weekdays == {0, 6}


@pytest.mark.parametrize("column", ["0,*", "*,5", "1-3,*", "*/2,*", "*,*"])
def test_star_in_a_list_means_every_value(column: str) -> None:
    found = fields(f"{column} {column} 1,* 1,* 1,*")
    assert (found.minutes, found.hours) == (set(range(60)), set(range(24)))
    assert (found.days, found.months) == (set(range(1, 32)), set(range(1, 13)))
    assert found.weekdays == set(range(7))
    assert found.wildcard is column.startswith("*")


def test_full_range_means_every_value() -> None:
    assert fields("0-59 0-23 1-31 1-12 0-7") == fields("0-59 0-23 1-31 1-12 0-6")
    assert len(fields("0-59 0-23 1-31 1-12 0-7").minutes) == 60


def test_day_that_does_not_exist_contributes_nothing() -> None:
    rule = time_rules.build(kind="cron", cron="0 0 31 2 0")
    assert rule.next_after(datetime(2026, 2, 1, tzinfo=UTC)) == datetime(2026, 2, 8, tzinfo=UTC)


def test_leap_day_on_a_monday_is_accepted() -> None:
    rule = time_rules.build(kind="cron", cron="0 0 */28 2 1#5")
    assert rule.next_after(datetime(2026, 1, 1, tzinfo=UTC)) == datetime(2044, 2, 29, tzinfo=UTC)


def test_many_threads_get_the_same_results() -> None:
    after = datetime(2026, 3, 7, 12, tzinfo=UTC)
    texts = [f"{minute} 2 * * *" for minute in range(60)]
    seen: list[list[datetime | None]] = []

    def compute() -> None:
        rules = [Cron(expression=text, timezone="America/New_York") for text in texts]
        seen.append([rule.next_after(after) for rule in rules])

    threads = [threading.Thread(target=compute) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert seen == [[datetime(2026, 3, 8, 7, tzinfo=UTC)] * 60] * 8
