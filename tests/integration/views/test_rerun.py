"""Running a past run again with different arguments."""

import json
from datetime import UTC, datetime

import pytest
from django.urls import reverse

from distcron_app import job
from distcron_app.clock import utc_now
from distcron_app.models import Run
from distcron_app.views.cache import clear_caches
from tests.code import Code
from tests.factories import make_past_run, make_run, make_schedule
from tests.integration.views.run_page import values_of

pytestmark = pytest.mark.django_db

NIGHT = datetime(2025, 6, 1, 6, 0, 0, 250, tzinfo=UTC)
# Both are 01:30 in New York.
REPEATED = [datetime(2025, 11, 2, hour, 30, tzinfo=UTC) for hour in (5, 6)]


def open_form(client, at=NIGHT):
    """Return the URL and the values of the form for a run with a secret of its own."""
    schedule = make_schedule(
        job="tests.call_api", arguments={"api_key": "present"}, timezone="America/New_York"
    )
    run = make_past_run(schedule, "failed", scheduled_at=at, arguments={"api_key": "hunter2"})
    url = f"{reverse('distcron:run_now', args=[schedule.pk])}?like={run.pk}"
    response = client.get(url)
    assert "hunter2" not in response.text
    return url, values_of(response)


@pytest.mark.parametrize("at", [NIGHT, *REPEATED])
def test_the_new_run_keeps_the_exact_time_and_the_secret(admin_client, at):
    url, values = open_form(admin_client, at)

    admin_client.post(url, values | {"argument.batch": "7"})

    run = Run.objects.get(state="queued")
    assert (run.scheduled_time, run.arguments) == (at, {"api_key": "hunter2", "batch": 7})


def test_an_invalid_value_is_kept_and_json_alone_is_accepted(admin_client):
    url, values = open_form(admin_client)

    refused = admin_client.post(url, values | {"argument.batch": "many"})
    assert refused.status_code == 400
    assert 'value="many"' in refused.text
    assert "hunter2" not in refused.text

    arguments = json.dumps(json.loads(values["arguments"]) | {"batch": 3})
    admin_client.post(url, {"arguments": arguments, "idempotency_key": "12345678"})
    run = Run.objects.get(state="queued")
    assert (run.nominal_at, run.arguments) == (None, {"api_key": "hunter2", "batch": 3})


@pytest.mark.parametrize(
    ("state", "other", "query", "keeps_time"),
    [
        ("succeeded", None, "", False),
        ("succeeded", None, "&same_time=1", True),
        ("skipped", None, "", True),
        ("failed", "failed", "", True),
        ("failed", "succeeded", "", False),
    ],
)
def test_new_work_does_not_get_the_key_of_a_success(admin_client, state, other, query, keeps_time):
    schedule = make_schedule()
    run = make_past_run(schedule, state, scheduled_at=NIGHT)
    if other:
        make_past_run(schedule, other, trigger="manual", nominal_at=NIGHT)
    url = f"{reverse('distcron:run_now', args=[schedule.pk])}?like={run.pk}{query}"
    page = admin_client.get(url)

    admin_client.post(url, values_of(page))

    assert (Run.objects.get(state="queued").scheduled_time == NIGHT) is keeps_time
    assert ("a new idempotency key" in page.text) is not keeps_time


@pytest.mark.parametrize("edited", ['{"api_key": "other", "batch": 3}', '{"api_key": '])
def test_a_typed_value_survives_json_that_is_refused(admin_client, edited):
    url, values = open_form(admin_client)

    refused = admin_client.post(url, values | {"argument.batch": "7", "arguments": edited})
    assert refused.status_code == 400
    assert admin_client.post(url, values_of(refused)).status_code == 400
    admin_client.post(url, values_of(refused) | {"arguments": '{"api_key": "other"}'})

    assert Run.objects.get(state="queued").arguments == {"api_key": "other", "batch": 7}


@pytest.mark.parametrize(
    ("typed", "arguments"),
    [("7", {"api_key": "hunter2", "batch": 7}), ("", {"api_key": "present"})],
)
def test_blank_json_removes_no_argument(admin_client, typed, arguments):
    url, values = open_form(admin_client)
    admin_client.post(url, values | {"argument.batch": typed, "arguments": ""})
    assert Run.objects.get(state="queued").arguments == arguments


def test_exports_end_with_the_scheduled_time(admin_client):
    make_past_run(make_schedule(), trigger="chain", effective_at=REPEATED[0])

    (row,) = json.loads(admin_client.get(reverse("distcron:runs_json")).getvalue())["runs"]
    header = admin_client.get(reverse("distcron:runs_csv")).getvalue().splitlines()[0]

    assert (row["scheduled_at"], row["scheduled_time"]) == (None, "2025-11-02T05:30:00Z")
    assert header.endswith(b",duration_seconds,scheduled_time,node_id,logged_error_count")


@pytest.mark.parametrize("state", ["failed", "succeeded"])
def test_other_arguments_are_offered_only_if_the_job_takes_some(admin_client, monkeypatch, state):
    Code(monkeypatch)
    job(name="shop.tick")(tick)
    for name, is_offered in [("shop.tick", False), ("tests.call_api", True)]:
        arguments = {"api_key": "a"} if is_offered else {}
        run = make_run(make_schedule(job=name, arguments=arguments), state, finished_at=utc_now())
        urls = [run.get_absolute_url()]
        if state == "failed":
            urls += [reverse("distcron:run_again", args=[run.pk]), reverse("distcron:overview")]
        clear_caches()
        for url in urls:
            assert ("different arguments" in admin_client.get(url).text) is is_offered, url


def tick():
    pass
