"""The importers' parsers, compared with the libraries whose formats they read."""

import json
import random
import shlex
from datetime import UTC, datetime

import pytest
from celery.schedules import ParseException, crontab
from croniter import CroniterBadDateError, croniter
from hypothesis import example, given, settings
from hypothesis import strategies as st

from distcron_app.errors import TimetableError
from distcron_app.models import Schedule
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import FIELDS
from distcron_app.timetable.translation import from_celery, from_croniter
from distcron_app.transfer.crontab.shell_syntax import expand, tokenize
from distcron_app.transfer.documents import to_yaml
from distcron_app.transfer.loading import parse_document
from distcron_app.transfer.other_schedulers.celery_beat_tasks import CRONTAB_FIELDS

seeded = settings(derandomize=True, max_examples=80)


def random_fields(rng):
    def term(field):
        a, b = rng.choices([*range(field.first, field.last + 1), *field.names], k=2)
        step = rng.choice([1, 2, 3, 7, 24, 60])
        return rng.choice(
            ["*", "*", f"*/{step}", f"{a}", f"{a}-{b}", f"{a}-{a}", f"{a}-{b}/{step}"]
        )

    return [",".join(term(field) for _ in range(rng.choice([1, 1, 2]))) for field in FIELDS]


@pytest.mark.tier("ci")
def test_celery_crontabs_select_the_same_times():
    rng = random.Random(1)
    known = ["0 9 1-7 * 1", "0 22-2 * * sunday", "*/60 */24 * January fri-mon", "5/15 9-9 * * *"]
    for parts in [*map(str.split, known), *(random_fields(rng) for _ in range(400))]:
        try:
            theirs = crontab(**dict(zip(CRONTAB_FIELDS, parts, strict=True)))
        except ValueError, ParseException:
            with pytest.raises(TimetableError):
                Schedule(cron=from_celery(parts), timezone="UTC").timetable()
            continue
        ours = fields(from_celery(parts))
        numbers = [ours.minutes, ours.hours, ours.days, ours.months, ours.weekdays]
        assert numbers == [getattr(theirs, name) for name in CRONTAB_FIELDS], parts
        assert not ours.day_or, parts


@pytest.mark.tier("ci")
def test_django_q_expressions_fire_when_croniter_does():
    rng = random.Random(2)
    known = ["0 3 */2 * 1", "0 3 1 * */2", "0 3 1,L * mon", "0 3 * * 5#3", "0 3 * * L5", "@weekly"]
    known += ["0 3 15W * *", "0/5 9-9 ? * *", "0 3 * * * 0", "0 3 1-31 * 1", "0 3 */2 * 0-6"]
    # Older versions of croniter have no W.
    known = [each for each in known if "W" not in each or croniter.is_valid(each)]
    for expression in [*known, *(" ".join(random_fields(rng)) for _ in range(150))]:
        ours = Schedule(cron=from_croniter(expression), timezone="UTC")
        for month in range(1, 13, 2):
            start = datetime(2027, month, rng.randint(1, 28), rng.randint(0, 23), tzinfo=UTC)
            try:
                expected = croniter(expression, start).get_next(datetime)
            except CroniterBadDateError:
                break  # croniter 6 gives up on some expressions, so they never fired.
            assert ours.first_after(start) == expected, expression


@pytest.mark.parametrize("text", ["", "R 3 * * *", "0 3 * * * 30", "0 3 1 * 5#3", "0 25 * * *"])
def test_untranslatable_django_q_expressions_are_refused(text):
    with pytest.raises(TimetableError):
        from_croniter(text)


@pytest.mark.tier("ci")
@seeded
@given(st.lists(st.text("a '\"\\$`;&|#*~(){}é"), min_size=1))
def test_quoted_words_survive_tokenizing(words):
    tokens = tokenize(shlex.join(words))

    assert [field for token in tokens for field in expand(token.text, {})] == words


TEXTS = st.text(max_size=8) | st.sampled_from(
    ["1e3", "NO", "null", "010", "18:30", "<<", "2027-01-01"]
)
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | TEXTS,
    lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner),
    max_leaves=8,
)


@pytest.mark.tier("ci")
@seeded
@given(VALUES)
@example({"\x85": "a\u2028 b"})
def test_exported_values_are_read_back(value):
    for write in (to_yaml, json.dumps):
        assert parse_document(write({"a": value})) == {"a": value}


@seeded
@given(
    st.lists(
        st.sampled_from([*"[]{},'\"\n\t?|a1", ": ", "- ", "&a ", "*a ", "<<: ", "!!set ", "---\n"])
    )
)
def test_any_text_gives_json_values_or_a_value_error(pieces):
    try:
        value = parse_document("".join(pieces))
    except ValueError as error:
        value = str(error)
    assert json.loads(json.dumps(value)) == value


ALIAS_BOMB = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(9))


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (ALIAS_BOMB, "Aliases expand"),
        ("a: &a [*a]", "contains itself"),
        ("a: " + "[" * 1000 + "]" * 1000, "32 levels"),
        ("[" * 600 + "]" * 600, "32 levels"),
        ("[" * 100_000, "32 levels"),
        ("[" + "[]," * 1_100_000, "lines or items"),
        ("- a\n" * 600_001, "600000 entries"),
        ("- key: a\n" * 200_001, "200000 schedules"),
        ("".join(f"- &a{n} a\n" for n in range(10_001)), "10000 anchors"),
        ("".join(f"k{n}: 1\n" for n in range(20_001)), "20000 keys"),
        (json.dumps(dict.fromkeys(range(20_001))), "20000 keys"),
        ('{"a": 1, "a": 2}', "appears twice"),
        ("a: !!python/name:len ''", "not supported"),
    ],
    ids=lambda value: value[:16],
)
def test_document_limits(text, message):
    with pytest.raises(ValueError, match=message):
        parse_document(text)


@pytest.mark.parametrize("text", ["12e4567", "1.5e3", "1e-3"])
def test_text_that_released_exports_leave_unquoted_stays_text(text):
    assert parse_document(f"a: {text}") == {"a": text}
