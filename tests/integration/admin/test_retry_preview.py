"""The sentence about retries states the waits that a node would choose."""

import pytest
from django.urls import reverse

from distcron_app.admin.retry_preview import sentence
from distcron_app.forms.repeat.layout import Layout
from distcron_app.models import Schedule
from tests.factories import make_schedule
from tests.integration.admin.form_data import new_schedule_data
from tests.integration.admin.schedule_pages import url

FIXED = {"max_attempts": 4, "backoff": "fixed", "backoff_delays": "300"}
EXACT = FIXED | {"backoff_jitter": "none"}


@pytest.mark.parametrize(
    ("values", "words"),
    [
        (FIXED, "up to 3 times, after 0 to 5 min each time. Retry jitter makes the waits random"),
        (FIXED | {"backoff_jitter": "equal"}, "after 2 min 30 s to 5 min each time"),
        (EXACT, "after 5 min each time. Runs that become due meanwhile are skipped"),
        (EXACT | {"max_attempts": "2", "backoff_delays": ""}, "retried once, after 10 s."),
        (EXACT | {"backoff_delays": "7200"}, "after 1 h each time. The maximum retry delay short"),
        (EXACT | {"backoff": "list", "backoff_delays": "5, 60"}, "after 5 s, 1 min and 1 min."),
        (
            EXACT | {"backoff": "exponential", "max_attempts": 32767},
            "5 min, 10 min, 20 min, …, 1 h.",
        ),
        (EXACT | {"total_timeout_seconds": "10m"}, "end at the total timeout of 10 min."),
        (EXACT | {"run_timeout_seconds": "60"}, "An attempt that times out is not retried."),
        (EXACT | {"retry_stops_at_next": "on"}, "Retries end when the next run is due."),
    ],
)
def test_the_sentence_includes_each_setting_that_changes_the_waits(values, words):
    assert words in sentence(values, None, Layout())


@pytest.mark.parametrize(
    "values",
    [
        {"max_attempts": "1"},
        {"max_attempts": "x"},
        {"backoff_delays": "1, 2"},
        {"backoff_delays": "nan"},
    ],
)
def test_there_is_no_sentence_without_valid_retries(values):
    assert sentence(FIXED | values, None, Layout()) == ""


def test_fields_that_the_page_lacks_count_as_stored():
    layout = Layout(frozenset(["max_attempts"]))
    assert "2 times, after 5 min each" in sentence({"max_attempts": "3"}, Schedule(**EXACT), layout)


@pytest.mark.tier("ci")
def test_each_page_with_the_delay_has_the_sentence(admin_client):
    schedule, in_code = make_schedule(**FIXED), make_schedule(**FIXED, defined_in="shop.jobs")
    pages = [*map(admin_client.get, (url(schedule), url(in_code), schedule.get_absolute_url()))]
    pages.append(
        admin_client.post(reverse("admin:distcron_schedule_preview"), new_schedule_data(**FIXED))
    )
    assert [page.text.count("after 0 to 5 min each time") for page in pages] == [1] * 4
