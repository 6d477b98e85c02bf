"""Cron spellings from croniter and other schedulers, and a differential test against croniter."""

import random
import re
from datetime import UTC, datetime
from importlib.metadata import version
from itertools import combinations, islice

import pytest
from croniter import croniter

from distcron_app.errors import TimetableError
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import FIELDS, canonical, equivalent, stored_spelling
from distcron_app.timetable.rules import build
from distcron_app.timetable.text import describe
from distcron_app.timetable.text.warnings import cron_warnings, suggest_fix
from tests.messages import assert_mentions

CRONITER = tuple(map(int, version("croniter").split(".")[:2]))
START, END = datetime(2027, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)


def occurrences(expression, count, start=START):
    return list(islice(build(kind="cron", cron=expression).between(start, END), count))


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("0/5 * * * *", "0-59/5 * * * *"),
        ("0 9 L-0,L-03 * *", "0 9 l,l-3 * *"),
        ("59/5 * * * *", "59 * * * *"),
        ("*/60 */24 * * *", "0 0 * * *"),
        ("5-10/20 9-9 */40 */13 */8", "5 9 */31 */12 */7"),
        ("0 22-2 * nov-feb fri-mon", "0 22-23,0-2 * nov-dec,jan-feb fri-sat,sun-mon"),
        ("0 22-4/3 * * 7-2", "0 22,1-4/3 * * 0-2"),
        ("007 0 25-L January ?", "7 0 25-31 jan *"),
        ("0 9 ? * SUNDAY-sun", "0 9 * * sun"),
        ("0 9 * Mei Senin-Jumat", "0 9 * may mon-fri"),
        ("0 9 * * mon-wed#2", "0 9 * * mon#2,tue#2,wed#2"),
        ("\u201c0\u00a09 * * 1\u20135\u201d", "0 9 * * 1-5"),
        ("0\u00a09 * * *", "0 9 * * *"),
        ("00 09 L * MON\n@Daily\n0 9-9 * * *", "00 09 L * MON\n@Daily\n0 9 * * *"),
    ],
)
def test_new_spellings_are_stored_in_the_basic_grammar(typed, stored):
    assert stored_spelling(typed) == stored
    assert stored_spelling(stored) == stored


@pytest.mark.parametrize(
    ("days", "dates", "words"),
    [
        ("15W 5,6,8 *", ["05-14", "06-15", "08-16"], "weekday nearest the 15th of May"),
        ("W1 5 *", ["05-03"], "first weekday"),
        ("LW * *", ["01-29", "02-26", "03-31"], "last weekday of the month"),
        ("15W * fri", ["01-15", "05-14"], "only if that is Friday"),
        (
            "L-3 * *",
            ["01-28", "02-25", "03-28", "04-27"],
            "3 days before the last day of the month",
        ),
        ("L-1 2 *", ["02-27", "02-28"], "1 day before the last day of February"),
        ("L-30 * *", ["01-01", "03-01", "05-01"], "30 days before"),
        ("9,L-2 * *", ["01-09", "01-29"], "the 9th and 2nd day before the last day of the month"),
    ],
)
def test_relative_days(days, dates, words):
    assert [f"{at:%m-%d}" for at in occurrences(f"0 9 {days}", len(dates))] == dates
    assert words in describe(build(kind="cron", cron=f"0 9 {days}"))


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("0 15 10 L-2 * ?", "15 10 l-2 * *"),
        ("0 0 12 * * ?", "0 12 * * *"),
        ("0 15 10 ? * 6L *", "15 10 * * L5"),
        ("0 15 10 ? * 6#3 *", "15 10 * * fri#3"),
        ("0 0 9 * * MONDAY", "0 9 * * monday"),
        ("0 0 9 1-7 * 1", "0 9 1-7 * &mon"),
        ("0 18 ? * 2-6 *", "0 18 * * mon-fri"),
        ("cron(0/15 * * * ? *)", "0/15 * * * *"),
        ("0 9, 17 * * *", "0 9,17 * * *"),
        ("0 9 * * mon to fri", "0 9 * * mon-fri"),
        ("@daily 09:00", "0 9 * * *"),
    ],
)
def test_equivalent_is_offered(typed, offered):
    assert equivalent(typed) == offered
    with pytest.raises(TimetableError, match=re.escape(repr(offered))):
        canonical(typed)


@pytest.mark.parametrize(
    ("typed", "terms"),
    [
        ("0 0 9 ? * 2", ["'0 9 * * mon'", "Quartz", "'0 9 * * tue'", "Spring"]),
        ("30 0 9 * * ?", ["second 0", "'30'"]),
        ("*/30 * 9-17 * * *", ["interval", "hours", "in the job"]),
        ("0 0 9 * * ? 2027", ["limit", "2027"]),
        ("*/10 * * * * *", ["interval", "10 seconds"]),
        ("rate(2 hours)", ["interval", "7200 seconds"]),
        ("0 9 * * * WIB", ["time zone", "Asia/Jakarta"]),
        ("CRON_TZ=UTC 0 9 * * *", ["'0 9 * * *'", "time zone", "UTC"]),
        ("0 9 * * mon fri", ["Unexpected", "'fri'"]),
        ("@daily /bin/backup", ["Unexpected", "'/bin/backup'"]),
    ],
)
def test_expression_without_one_equivalent_is_explained(typed, terms):
    assert equivalent(typed) == ""
    with pytest.raises(TimetableError) as caught:
        canonical(typed)
    assert_mentions(caught.value, *terms)


@pytest.mark.parametrize(
    "typed",
    ["H H H H H", "0,R 4 * * *", "H/15 H(0-7) * * *", "H/0 * H/25 * *", "H(50-99)/40 * * * *"],
)
def test_jenkins_expression_gets_a_valid_replacement(typed):
    assert occurrences(equivalent(typed), 1)
    with pytest.raises(TimetableError, match="Jenkins"):
        canonical(typed)


@pytest.mark.parametrize(
    ("typed", "terms"),
    [
        ("*/45 * * * *", ["last step", "15", "45"]),
        ("0/45 * * * *", ["last step", "15", "45"]),
        ("*/90 * * * *", ["Minute */90", "only 0"]),
        ("0 0 */45 * *", ["Day */45", "only 1"]),
        ("0 0 */2 * 1", ["both", "day", "weekday"]),
        ("0 18 ? * 2-6", ["Sunday", "Quartz"]),
    ],
)
def test_surprising_meaning_has_a_warning(typed, terms):
    assert_mentions(cron_warnings(typed)[0], *terms)


def test_ordinary_expressions_have_no_warning():
    assert cron_warnings("*/60 */24 * * *\n0/5 22-2 ? * fri-mon") == []


def test_no_interval_is_offered_for_a_step_in_a_list():
    assert suggest_fix("uneven", build(kind="cron", cron="*/45,5 * * * *")) is None


def test_every_weekday_range_expands_as_in_debian_cron():
    for low, high in combinations(range(8), 2):
        for step in range(1, 9):
            expected = {day % 7 for day in range(low, high + 1, step)}
            assert fields(f"0 0 * * {low}-{high}/{step}").weekdays == expected


def random_field(pick, field):
    """Return a field without the differences that docs/internals/cron.md lists."""
    terms = []
    for _ in range(pick.choice([1, 1, 2])):
        low, high = sorted(pick.sample(range(field.first, min(field.top, 28) + 1), 2))
        if field.names and pick.random() < 0.5:
            low, high = (field.names[number - field.first] for number in (low, high))
        step = pick.randint(2, pick.choice([5, 70]))
        forms = [low, f"{low}-{high}", f"{high}-{low}", f"{low}/{step}", f"{low}-{high}/{step}"]
        forms += [f"*/{step}", *([f"{high}-{low}/{step}"] if CRONITER >= (8, 0) else [])]
        terms.append(str(pick.choice(forms)))
    return ",".join(terms) if pick.random() < 0.8 else "*"


def random_expression(pick):
    minute, hour, day, month, weekday = (random_field(pick, field) for field in FIELDS)
    days = [(day, "*"), ("?", weekday), ("L", "?"), ("*", f"{pick.randint(0, 6)}#2"), ("*", "L5")]
    if "*" not in day + weekday:
        days += [(day, weekday)] * 3
    if CRONITER >= (6, 2):
        days.append((f"{pick.randint(1, 31)}W", "*"))
    day, weekday = pick.choice(days)
    return f"{minute} {hour} {day} {month} {weekday}"


@pytest.mark.tier("ci")
def test_occurrences_agree_with_croniter():
    pick = random.Random("croniter")
    for _ in range(600):
        expression = random_expression(pick)
        start = START.replace(month=pick.randint(3, 12), day=pick.randint(1, 28), second=1)
        reference = croniter(expression, start)
        expected = [reference.get_next(datetime) for _ in range(8)]
        assert occurrences(expression, 8, start) == expected, expression
        assert fields(stored_spelling(expression)) == fields(expression)


def test_an_offset_that_skips_a_month_warns():
    assert cron_warnings("0 9 L-28 * *") == ["Months with 28 days or fewer are skipped."]
    assert cron_warnings("0 9 L-27 * *\n0 9 L-30 jan *") == []
