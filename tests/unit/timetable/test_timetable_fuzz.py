"""Arbitrary text is quickly accepted or rejected with TimetableError.

DISTCRON_FUZZ_INPUTS sets the number of inputs.
"""

import os

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from distcron_app.errors import TimetableError
from distcron_app.timetable import rules
from distcron_app.timetable.grammar import canonical
from distcron_app.timetable.kinds import Cron
from tests.cost import at_most_calls
from tests.sizes import size

INPUTS = int(os.environ.get("DISTCRON_FUZZ_INPUTS", size(300, full=1500)))
TOKENS = st.sampled_from(
    [
        *["*", "*/", "0", "59", "7", "31", "1-5", "22-2", "/", "-", ",", "#", "?", "h", "r", "w"],
        *["L", "L5", "5#3", "jan", "mon", "monday", "@daily", "@every 5m", "h(1-9)/2", "(", ")"],
        *[" ", " ", " ", " ", "\t", "\n", "\u0660", "\u00e9", "\x00", "9" * 50, "+", ".", "_"],
    ]
)
NEARLY = st.lists(
    st.lists(TOKENS, min_size=1, max_size=3).map("".join), min_size=4, max_size=6
).map(" ".join)
TEXTS = st.one_of(NEARLY, st.lists(TOKENS, max_size=14).map("".join), st.text(max_size=250))


@pytest.mark.tier("ci")
@settings(
    max_examples=INPUTS,
    deadline=None,
    database=None,
    derandomize=True,
    suppress_health_check=list(HealthCheck),
)
@given(TEXTS)
def test_any_text_is_a_timetable_or_refused_with_little_work(text: str) -> None:
    with at_most_calls(100_000):
        try:
            built = rules.build(kind="cron", cron=text)
        except TimetableError as error:
            assert error.field == "cron"
            assert 10 < len(str(error)) < 400
            return
    assert isinstance(built, Cron)
    assert canonical(built.expression) == built.expression
