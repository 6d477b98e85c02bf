"""The run page: live updates, delivery guarantees and recoveries."""

import json
import re
from datetime import timedelta
from html import unescape
from typing import Any

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.locks.levels import get_backend
from distcron_app.models import Attempt, Run, RunOutput
from distcron_app.views.charting.run_line import run_line
from tests.factories import VIEWS, make_node, make_past_run, make_schedule, make_user
from tests.integration.views.run_page import run_page_html
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db


def lines(client: Client, path: str) -> tuple[list[str], str]:
    """Return the lines in a log response, and the URL of the following lines."""
    html = client.get(path).text
    following = re.search(r'data-dc-next="([^"]+)"', html)
    assert following
    return re.findall(r"<p data-dc-line[^>]*>([^<]*)<", html), unescape(following[1])


def test_the_log_is_followed_by_its_lines(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "running", node=make_node("web-1"))
    output = RunOutput.objects.create(run=run, output="page 1 <b>\npag")
    found, following = lines(admin_client, run.get_absolute_url())
    assert found == ["page 1 &lt;b&gt;", "pag"]
    assert lines(admin_client, following)[0] == ["pag"]
    etag = admin_client.get(following)["ETag"]
    assert admin_client.get(following, headers={"if-none-match": etag}).status_code == 304
    RunOutput.objects.filter(pk=output.pk).update(output="page 1 <b>\npage 2\npage 3\n")
    assert lines(admin_client, following)[0] == ["page 2", "page 3"]
    Run.objects.filter(pk=run.pk).update(attempt=2)
    RunOutput.objects.filter(pk=output.pk).update(output="anew\n")
    answer = admin_client.get(following)
    assert ('data-dc-since="0"' in answer.text, "anew" in answer.text) == (True, True)
    assert answer["X-Distcron-Poll"] == "2"
    Run.objects.filter(pk=run.pk).update(state="succeeded")
    assert admin_client.get(following)["X-Distcron-Poll"] == "0"


@pytest.mark.tier("ci")
def test_the_log_is_read_by_level_text_and_number(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"))
    text = "".join(f"INFO shop: line {number}\n" for number in range(1, 5001))
    RunOutput.objects.create(run=run, output=f"{text}ERROR shop: no answer\n")
    path = run.get_absolute_url()
    assert len(lines(admin_client, path)[0]) == 2000
    assert lines(admin_client, f"{path}?level=warning")[0] == ["ERROR shop: no answer"]
    assert len(lines(admin_client, f"{path}?find=LINE 499")[0]) == 11
    earlier = re.search(r'href="(\?before=\d+)#log"', admin_client.get(path).text)
    assert earlier
    assert lines(admin_client, path + earlier[1])[0][-1] == "INFO shop: line 3001"


def test_a_run_starts_with_the_arguments_of_another(admin_client: Client) -> None:
    schedule = make_schedule(
        "close", job="project.demo.greet", arguments={"name": "team", "language": "id"}
    )
    other = make_past_run(schedule, "failed", arguments={"name": "board", "language": "en"})
    path = f"{reverse('distcron:run_now', args=[schedule.pk])}?like={other.pk}"
    assert path in run_page_html(admin_client, other)
    shown = unescape(admin_client.get(path).text)
    arguments = re.search(r"<textarea[^>]*>([^<]+)", shown)
    assert arguments
    assert json.loads(arguments[1]) == other.arguments
    admin_client.post(path, {"idempotency_key": "a" * 16, "arguments": arguments[1]})
    assert Run.objects.get(state="queued").arguments == other.arguments


def test_the_output_so_far_needs_its_permission(client: Client) -> None:
    run = make_past_run(make_schedule("close"), "running", node=make_node("web-1"))
    RunOutput.objects.create(run=run, output="page 1\n")
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert "page 1" not in run_page_html(client, run)
    for name in ("run_output", "run_log"):
        assert client.get(reverse(f"distcron:{name}", args=[run.pk])).status_code == 403


@pytest.mark.parametrize(
    ("state", "values", "caption"),
    [
        ("lost", {"reason": "node_died"}, "may be incomplete"),
        ("running", {"attempt": 2}, "1 line, attempt 2"),
        ("succeeded", {}, ""),
    ],
)
def test_the_output_has_a_caption(
    admin_client: Client, state: str, values: dict[str, Any], caption: str
) -> None:
    run = make_past_run(make_schedule("close"), state, **{"started_at": database_now(), **values})
    RunOutput.objects.create(run=run, output="page 1\n")
    html = run_page_html(admin_client, run)
    assert "page 1" in html
    assert caption in html


def test_a_checkpoint_and_how_far_an_attempt_had_come_are_shown(admin_client: Client) -> None:
    run = make_past_run(
        make_schedule("close"), "queued", reason="recovery", attempt=1, checkpoint={"page": "<3>"}
    )
    Attempt.objects.create(
        run=run,
        number=1,
        fencing_token=1,
        ended_at=database_now(),
        reason="node_died",
        progress_percent=41.5,
        progress_message="Page <3>",
    )
    html = run_page_html(admin_client, run)
    assert "its next attempt" in html
    assert "&quot;page&quot;: &quot;&lt;3&gt;&quot;" in html
    assert "Last progress: 41.5 %." in html
    assert "Page &lt;3&gt;" in html


def test_a_run_without_a_checkpoint_shows_none(admin_client: Client) -> None:
    assert "Checkpoint" not in run_page_html(
        admin_client, make_past_run(make_schedule("close"), "failed")
    )


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("state", "values", "terms"),
    [
        ("lost", {"delivery": "at_least_once"}, "not allow recovery"),
        (
            "lost",
            {"delivery": "at_least_once", "recoveries": 2},
            ("not restarted", "already been recovered"),
        ),
        (
            "lost",
            {"delivery": "transactional", "recoveries": 1},
            "none of its writes",
        ),
        (
            "queued",
            {"delivery": "transactional", "reason": "recovery", "attempt": 1},
            ("rolled back", "Waiting"),
        ),
        (
            "failed",
            {"delivery": "transactional", "reason": "error"},
            "were rolled back",
        ),
        (
            "failed",
            {"delivery": "transactional", "reason": "stale"},
            "were rolled back",
        ),
    ],
)
def test_a_delivery_is_explained(
    admin_client: Client, state: str, values: dict[str, Any], terms: Terms
) -> None:
    assert has_terms(
        run_page_html(admin_client, make_past_run(make_schedule("close"), state, **values)), terms
    )


def test_nothing_is_undone_of_other_deliveries(admin_client: Client) -> None:
    assert "undone" not in run_page_html(
        admin_client, make_past_run(make_schedule("close"), "failed", reason="error")
    )


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "sentence"),
    [
        ({"delivery": "at_least_once", "max_recoveries": 1}, "up to 1 crash recovery<"),
        ({"delivery": "transactional", "max_recoveries": 3}, "up to 3 crash recoveries<"),
        ({"delivery": "transactional", "max_recoveries": 0}, "up to 0 crash recoveries<"),
    ],
)
def test_the_schedule_page_says_how_often_it_is_recovered(
    admin_client: Client, values: dict[str, Any], sentence: str
) -> None:
    assert sentence in admin_client.get(make_schedule("close", **values).get_absolute_url()).text


def test_the_form_offers_the_delivery_and_the_limit(admin_client: Client) -> None:
    html = admin_client.get(reverse("admin:distcron_schedule_add")).text
    assert 'name="delivery" value="transactional"' in html
    assert 'name="max_recoveries"' in html


def test_no_list_reads_the_checkpoints(admin_client: Client) -> None:
    make_past_run(
        make_schedule("close"), "running", node=make_node("web-1"), checkpoint={"page": 3}
    )
    for name in ("overview", "runs"):
        with CaptureQueriesContext(connection) as captured:
            admin_client.get(reverse(f"distcron:{name}"))
        assert [each for each in captured if "checkpoint" in each["sql"]] == []


def test_the_lock_of_a_running_run_is_shown(admin_client: Client, settings: Any) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NODE_NAME": "web-1"}
    run = make_past_run(make_schedule("close"), "running", node=make_node("web-1"))
    assert (
        "missing, although" in run_page_html(admin_client, run).partition('id="more-settings"')[0]
    )
    assert "The lock is missing.</span></summary>" in run_page_html(admin_client, run)
    get_backend().acquire({f"schedule:{run.schedule_id}": run.owner_token}, 90_000)
    html = run_page_html(admin_client, run)
    assert ("held by this run" in html, "90 s" in html) == (True, True)
    Run.objects.filter(pk=run.pk).update(state="succeeded")
    assert "held by this run" not in run_page_html(admin_client, run)


def test_a_run_is_drawn_to_scale_with_its_attempts() -> None:
    run = make_past_run(make_schedule("close"), "succeeded", attempt=2)
    begin = run.due_at
    run.first_started_at, run.started_at = begin, begin + timedelta(seconds=30)
    run.finished_at = begin + timedelta(seconds=40)
    ended = {"started_at": begin, "ended_at": begin + timedelta(seconds=10), "reason": "node_died"}
    first = Attempt(run=run, number=1, **ended)
    before = Attempt(run=run, number=0, **ended | {"started_at": begin - timedelta(days=3)})
    drawn = run_line(run, [before, first], run.finished_at)
    shapes = re.findall(r'dc-line__(\w+)" x="(\d+)" y="\d+" width="(\d+)"', drawn)
    assert shapes == [("wait", "0", "1000"), ("bad", "0", "250"), ("good", "750", "250")]
    assert "<title>Attempt 2: succeeded</title>" in drawn
    assert run_line(Run(state="queued", due_at=begin), [], begin) == ""
