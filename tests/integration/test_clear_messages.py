"""Errors name their field once, runs name one node, and pages explain what could surprise."""

import copy
import re
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.test import Client
from django.urls import reverse
from django.utils.translation import override

from distcron_app import cron, schedules
from distcron_app.database.instants import database_now
from distcron_app.management.cli.registry import NAMES
from distcron_app.models import Run
from distcron_app.queries.documents.runs import RUN
from distcron_app.transfer.importer import FieldError
from tests.factories import make_node, make_past_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.fixture
def root(client: Client) -> Client:
    client.force_login(User.objects.create_superuser("root"))
    return client


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("language", "label"), [("en", "Cron expression"), ("id", "Ekspresi cron")]
)
@pytest.mark.parametrize("text", ["every day", "@reboot", "0 0 30 2 *", "0 0 * * $", "99 * * * *"])
def test_preview_names_the_cron_field_once(
    root: Client, language: str, label: str, text: str
) -> None:
    root.cookies["django_language"] = language
    data = {"kind": "cron", "cron": text, "timezone": "UTC"}
    page = root.post(reverse("admin:distcron_schedule_preview"), data)
    (error,) = re.findall(r'class="errorlist">\s*<li>(.*?)</li>', page.text)
    assert error.count(label) == 1


def test_preview_names_the_time_zone_field_once(root: Client) -> None:
    data = {"kind": "cron", "cron": "0 2 * * *", "timezone": "Mars/Olympus"}
    page = root.post(reverse("admin:distcron_schedule_preview"), data)
    (error,) = re.findall(r'class="errorlist">\s*<li>(.*?)</li>', page.text)
    assert "Time zone: Time zone" not in error
    assert "Mars/Olympus" in error


@pytest.mark.parametrize(
    ("language", "field", "message", "expected"),
    [
        ("en", "cron", "Cron expression: too long.", "cron: too long."),
        ("id", "cron", "Ekspresi cron '@x': tidak dikenal.", "cron: '@x': tidak dikenal."),
        ("en", "job", "Job 'x': not registered.", "job: 'x': not registered."),
        ("en", "starts", "starts: schedule 'x' is missing.", "starts: schedule 'x' is missing."),
        ("en", "job", "Jobs like this cannot run.", "job: Jobs like this cannot run."),
    ],
)
def test_error_in_a_file_names_its_field_once(
    language: str, field: str, message: str, expected: str
) -> None:
    with override(language):
        assert str(FieldError(field, "invalid", message)) == expected


def test_error_of_apply_names_its_field_once() -> None:
    entry = schedules.Entry("a", "project.demo.heartbeat", cron("every day"))
    with pytest.raises(ValidationError) as caught:
        schedules.apply([entry])
    assert caught.value.messages[0].startswith("cron: five fields expected")


@pytest.fixture
def runs_on_same_named_nodes() -> list[Run]:
    """Return a run on each of two nodes with the same name."""
    schedule = make_schedule("close")
    started = database_now() - timedelta(seconds=10)
    return [make_past_run(schedule, node=make_node("web-1", started_at=started)) for _ in range(2)]


@pytest.mark.parametrize(
    "page", ["distcron:runs", "distcron:nodes", "admin:distcron_run_changelist"]
)
def test_pages_tell_nodes_of_one_name_apart(
    root: Client, runs_on_same_named_nodes: list[Run], page: str
) -> None:
    text = root.get(reverse(page)).text
    assert all(f"web-1 {str(run.node_id)[:8]}" in text for run in runs_on_same_named_nodes)


@pytest.mark.parametrize("page", ["distcron:runs", "admin:distcron_run_changelist"])
def test_a_restarted_node_is_listed_by_name_alone(root: Client, page: str) -> None:
    stopped = make_node("web-1", state="stopped", heartbeat_age_seconds=600, lease_seconds=1)
    nodes, schedule = [stopped, make_node("web-1"), make_node("web-2")], make_schedule("close")
    for node in nodes:
        make_past_run(schedule, node=node)
    text = root.get(reverse(page)).text
    assert (text.count(">web-1<"), text.count(">web-2<")) == (2, 1)


@pytest.mark.parametrize(
    ("state", "seconds_ago", "is_ambiguous"),
    [
        pytest.param("active", {"heartbeat_at": 601}, False, id="killed"),
        pytest.param("left", {"heartbeat_at": 570}, False, id="stopped-after-the-new-start"),
        pytest.param("left", {"drain_until": -2995}, False, id="long-drain"),
        pytest.param("draining", {"retired_at": 595}, False, id="hot-restart"),
        pytest.param("dead", {"heartbeat_at": 60}, True, id="twin-that-died"),
        pytest.param("left", {"drain_until": -3540}, True, id="twin-that-stopped"),
    ],
)
def test_a_successor_keeps_the_plain_name_although_the_leases_overlap(
    root: Client, state: str, seconds_ago: dict[str, int], is_ambiguous: bool
) -> None:
    now, schedule = database_now(), make_schedule("close")
    times = {name: now - timedelta(seconds=ago) for name, ago in seconds_ago.items()}
    old = make_node(
        "web-1", state=state, started_at=now - timedelta(days=1), drain_seconds=3600, **times
    )
    for node in (old, make_node("web-1", started_at=now - timedelta(seconds=600))):
        make_past_run(schedule, "running", node=node)
    for page in ("distcron:runs", "distcron:overview", "admin:distcron_run_changelist"):
        assert (str(old) in root.get(reverse(page)).text) == is_ambiguous


def test_runs_are_filtered_by_the_label_or_the_name(
    root: Client, runs_on_same_named_nodes: list[Run]
) -> None:
    for value, expected in (
        (str(runs_on_same_named_nodes[0].node), [True, False]),
        ("web-1", [True, True]),
    ):
        text = root.get(reverse("distcron:runs"), {"node": value}).text
        assert [run.get_absolute_url() in text for run in runs_on_same_named_nodes] == expected


def test_admin_lists_the_id_of_each_node(root: Client, runs_on_same_named_nodes: list[Run]) -> None:
    text = root.get(reverse("admin:distcron_node_changelist")).text
    assert all(f"host:1 {str(run.node_id)[:8]}" in text for run in runs_on_same_named_nodes)


def test_cli_tells_nodes_of_one_name_apart(runs_on_same_named_nodes: list[Run]) -> None:
    for run in runs_on_same_named_nodes:
        label = f"web-1 {str(run.node_id)[:8]}"
        assert label in ctl("runs").out
        assert label in ctl("show", str(run.pk)).out


def test_data_has_the_name_of_the_node_and_its_id_separately(
    runs_on_same_named_nodes: list[Run],
) -> None:
    data = RUN.serialize(runs_on_same_named_nodes[0])
    assert (data["node"], data["node_id"]) == ("web-1", str(runs_on_same_named_nodes[0].node_id))


def confirmation(client: Client, interface: str, pk: int) -> str:
    if interface == "dashboard":
        page = client.get(reverse("distcron:run_now", args=[pk]))
    else:
        data = {"action": "run_selected", "_selected_action": pk}
        page = client.post(reverse("admin:distcron_schedule_changelist"), data, follow=True)
    (note,) = re.findall(r'<p id="no-alert">(.*?)</p>', page.text)
    return str(note)


@pytest.mark.parametrize("interface", ["dashboard", "admin"])
def test_run_now_says_that_it_does_not_alert_and_links_to_the_test(
    root: Client, interface: str
) -> None:
    schedule = make_schedule(notify=["ops@example.com"])
    note = confirmation(root, interface, schedule.pk)
    assert "sends no alert" in note
    (url,) = re.findall(r'href="(.*?)"', note)
    assert "ops@example.com" in root.get(url).text


@pytest.mark.tier("ci")
def test_dashboard_links_do_not_need_the_auth_context_processor(
    root: Client, settings: Any
) -> None:
    (engine,) = copy.deepcopy(settings.TEMPLATES)
    engine["OPTIONS"]["context_processors"].remove("django.contrib.auth.context_processors.auth")
    settings.TEMPLATES = [engine]
    pk = make_schedule().pk
    test_alert = reverse("distcron:test_alert")
    assert test_alert in confirmation(root, "dashboard", pk)
    assert test_alert in root.get(reverse("distcron:notifications")).text
    page = root.get(reverse("distcron:schedule", args=[pk])).text
    assert reverse("distcron:delete_schedule", args=[pk]) in page


@pytest.mark.parametrize("interface", ["dashboard", "admin"])
def test_run_now_names_the_command_if_the_user_cannot_send_a_test(
    client: Client, interface: str
) -> None:
    client.force_login(make_user("view_dashboard", "view_schedule", "run_schedule"))
    note = confirmation(client, interface, make_schedule().pk)
    assert "href" not in note
    (subcommand,) = re.findall(r"schedulerctl ([\w-]+)", note)
    assert subcommand in NAMES


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("minutes_ago", "is_explained"), [(1, True), (30, False)])
def test_success_after_the_failure_is_explained_while_the_schedule_is_failing(
    root: Client, minutes_ago: int, is_explained: bool
) -> None:
    schedule = make_schedule()
    make_past_run(schedule, finished_at=database_now() - timedelta(minutes=minutes_ago))
    make_past_run(schedule, "failed")
    page: Any = root.get(schedule.get_absolute_url())
    assert ("This run is older than the failed one." in page.text) is is_explained
