"""Any JSON arguments reach a task exactly, and so does its return value reach the caller."""

import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.sizes import size

pytestmark = [
    pytest.mark.tier("ci"),
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("use_tasks"),
]
# Each example adds a run of its own, so the examples can share the database.
examples = settings(
    max_examples=size(20, full=150), suppress_health_check=list(HealthCheck), database=None
)

# Names and texts that distcron masks, or to which it or a database gives a meaning.
SPECIAL = ("password", "token", "distcron:call", "distcron:json", "distcron:context", "*1", "args")
SPECIAL += ("", "\x00", "\udc00", "••••", "%s", "{due_at}", "\\u0000", "https://me:secret@host/")
# JSON cannot tell a pair of surrogates from the character that they encode, so leave pairs out.
TEXTS = st.sampled_from(SPECIAL) | st.text(st.characters(), max_size=20).filter(
    lambda text: json.loads(json.dumps(text)) == text
)
NUMBERS = st.integers() | st.integers(-(10**40), 10**40) | st.floats()
VALUES = st.recursive(
    st.none() | st.booleans() | NUMBERS | TEXTS,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner, max_size=4),
    max_leaves=12,
)
# ``Task.enqueue()`` has a parameter of this name itself.
NAMES = TEXTS.filter(lambda name: name != "self")


def exact_text(value):
    """Return a text that differs with the order of keys, and between 1, 1.0 and True."""
    return ascii(value)


def finished(result):
    run_due()
    return result.task.get_result(result.id)


@examples
@given(args=st.lists(VALUES, max_size=3), kwargs=st.dictionaries(NAMES, VALUES, max_size=3))
def test_arguments_come_back_exactly(args, kwargs):
    enqueued = tasks.echo.enqueue(*args, **kwargs)

    stored = finished(enqueued)

    assert exact_text([enqueued.args, enqueued.kwargs]) == exact_text([args, kwargs])
    assert exact_text([stored.args, stored.kwargs]) == exact_text([args, kwargs])
    assert exact_text(stored.return_value) == exact_text([args, kwargs])


@examples
@given(value=VALUES)
def test_return_value_comes_back_exactly(value):
    assert exact_text(finished(tasks.identity.enqueue(value)).return_value) == exact_text(value)
