"""``schedulerctl maintenance on --wait``."""

import pytest

from distcron_app.clock import Clock
from distcron_app.management.cli.subcommands.maintenance import NOTICE_SECONDS
from distcron_app.models import Maintenance, Run
from distcron_app.scheduler.housekeeping.sweeper import SWEEP_SECONDS
from tests.factories import make_node, make_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def events(frozen_clock, monkeypatch):
    """Let each poll take a second, and provide the functions to call, by elapsed seconds."""
    planned, started_at = {}, frozen_clock.monotonic()

    def advance(_clock, _event, _seconds):
        frozen_clock.advance(1)
        planned.pop(frozen_clock.monotonic() - started_at, lambda: None)()

    monkeypatch.setattr(Clock, "wait", advance)
    return planned


def wait(*options):
    return ctl("maintenance", "on", "--reason=deploy", "--wait", "--timeout=10", "--json", *options)


def test_it_waits_for_a_run_that_is_claimed_before_the_node_notices(events):
    node = make_node()
    events[5] = lambda: make_run(state="claimed", node=node)
    events[8] = lambda: Run.objects.update(state="succeeded", owner_token="")
    answer = wait()
    assert (answer.code, answer.data["active_runs"], events) == (0, [], {})
    assert answer.error.count(f"#{Run.objects.get().pk} ") == 1


def test_the_nodes_get_more_time_than_a_jittered_and_postponed_sweep_needs():
    assert NOTICE_SECONDS > 2.5 * SWEEP_SECONDS


@pytest.mark.parametrize(
    ("state", "node"),
    [
        ("running", {}),
        ("running", {"state": "draining"}),
        ("running", {"is_celery": True}),
        ("running", {"environment": "staging"}),
        pytest.param("claimed", None, id="sent-to-celery"),
        pytest.param("running", None, id="awaiting-a-task"),
    ],
)
def test_a_timeout_names_the_active_run_and_leaves_the_mode_on(state, node):
    run = make_run(state=state, node=None if node is None else make_node(**node))
    answer = wait()
    assert (answer.code, answer.data["on"], answer.data["active_runs"]) == (7, True, [run.pk])
    assert f"#{run.pk} {run.job}" in answer.error.splitlines()[-1]
    assert Maintenance.objects.on().exists()


def test_a_timeout_before_the_nodes_have_noticed_is_not_a_success():
    make_node()
    assert wait("--timeout=2").code == 7


def test_queued_runs_and_tasks_copied_from_another_environment_do_not_count():
    make_run(state="queued", attempt=1)
    make_run(make_schedule(environments="production"), "running")
    assert wait("--timeout=1").code == 0


@pytest.mark.every_database
def test_the_run_of_a_node_that_dies_is_named_and_ends_the_wait():
    run = make_run(state="running", node=make_node(lease_seconds=3))
    answer = wait()
    assert (answer.code, answer.data["active_runs"]) == (0, [])
    assert f"do not respond: #{run.pk} " in answer.error


@pytest.mark.parametrize("until", ["+3s", "+1h"])
def test_it_fails_if_the_mode_expires_or_is_turned_off(events, until):
    make_node()
    events[5] = lambda: ctl("maintenance", "off")
    answer = wait("--until", until)
    assert (answer.code, answer.data["on"], bool(events)) == (1, False, until == "+3s")


def test_a_dry_run_does_not_wait():
    make_run(state="running", node=make_node())
    answer = wait("--dry-run")
    assert (answer.code, "active_runs" in answer.data) == (0, False)


@pytest.mark.parametrize("words", ["off --wait", "on --reason=deploy --timeout=5"])
def test_an_option_without_effect_is_refused(words):
    assert ctl("maintenance", *words.split()).code == 2
    assert not Maintenance.objects.exists()
