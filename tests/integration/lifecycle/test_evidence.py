"""Each attempt keeps its text, checkpoints are exact, and secrets are masked where shown."""

import json
from datetime import timedelta

import pytest
from django.urls import reverse

from distcron_app import JobContext, job, lifecycle
from distcron_app.database.instants import database_now
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Attempt, AuditEntry, Node, Run
from distcron_app.operations.tokens import create_token
from distcron_app.workers.attempts.runner import Assignment, execute
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.manual_retries import queue_retry
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

VIEWER = ["distcron.view_run", "distcron.view_attempt", "distcron.view_schedule"]
ARGUMENTS = {
    "card": "hidden-1",
    "page_token": "visible-1",
    "options": {"dsn": "postgres://app:hidden-2@db/app", "args": ["--password=hidden-3"]},
}


@job(name="tests.charge", secret=["card"], not_secret=["page_token"])
def charge(ctx: JobContext, card: str, page_token: str, options: dict):
    print(card, page_token, options)
    ctx.checkpoint([card, page_token, options])
    raise ValueError(card, page_token, options)


def start(run):
    node = make_node()
    (claimed,) = lifecycle.claim_queued({run.pk: new_owner_token()}, node.pk).runs
    assert lifecycle.start([claimed], node.pk)
    return claimed


def tokens(claimed):
    return {claimed.run_id: (claimed.fencing_token, claimed.owner_token)}


def finish(claimed, state, **values):
    report = lifecycle.Finished(
        run_id=claimed.run_id,
        fencing_token=claimed.fencing_token,
        owner_token=claimed.owner_token,
        state=state,
        reason="error" if state == "failed" else "",
        finished_at=database_now(),
        **values,
    )
    lifecycle.finish([report])


def sign_in(client, *permissions):
    """Return a function that gets a page or an API endpoint as a user with these permissions."""
    user = make_user(*permissions)
    client.force_login(user)
    headers = {"Authorization": f"Bearer {create_token(user, 'test', actor='ada', via='cli')[1]}"}
    return lambda name, *args, **query: client.get(reverse(name, args=args), query, headers=headers)


@pytest.fixture
def rerun():
    """A run that failed, was run again by a user, and succeeded."""
    run = make_run(state="queued")
    finish(start(run), "failed", output="<b>first-output\n", traceback="OSError: first-trace\n")
    assert ctl("again", str(run.pk)).code == 0
    finish(start(run), "succeeded", output="second-output\n")
    return run


@pytest.mark.every_database
class TestStorage:
    def test_running_again_keeps_the_text_until_the_run_is_pruned(self, rerun):
        stored = Attempt.objects.values_list("number", "output", "traceback")
        assert stored.get() == (1, "<b>first-output\n", "OSError: first-trace\n")
        long_ago = database_now() - timedelta(days=400)
        Run.objects.update(due_at=long_ago, started_at=long_ago, finished_at=long_ago)
        make_run(schedule=rerun.schedule)
        assert ctl("prune", "--yes").code == 0
        assert not stored.exists()

    def test_recovery_keeps_live_output_and_a_late_report_completes_it(self):
        run = make_run(state="queued", schedule=make_schedule(delivery="at_least_once"))
        first = start(run)
        lifecycle.store_live_output({run.pk: "so far"}, tokens(first))
        Node.objects.update(state="dead", expires_at=database_now() - timedelta(hours=1))
        lifecycle.recover()
        start(run)
        assert Attempt.objects.get().output == "so far"
        finish(first, "failed", output="so far and more", traceback="OSError")
        assert Attempt.objects.values_list("output", "traceback").get() == (
            "so far and more",
            "OSError",
        )

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        "data",
        [
            {"token": "abcd", "file": "日次 🌙"},
            "42",
            False,
            {"nul\0": "\ud83d"},
            [1e23, -0.0],
            [1.0, 0.1 + 0.2, 0.9999999999999999, 1703456789.1234567, 5e-324],
            10**30 + 1,
            {"distcron:json": "text"},
            json.loads("[" * 120 + "]" * 120),
        ],
    )
    def test_checkpoint_comes_back_exactly(self, data, admin_client):
        run = make_run(state="queued")
        first = start(run)
        lifecycle.store_checkpoints({run.pk: data}, tokens(first))
        finish(first, "failed")
        assert admin_client.get(run.get_absolute_url()).status_code == 200
        queue_retry(run.pk)
        assert json.dumps(start(run).checkpoint, sort_keys=True) == json.dumps(data, sort_keys=True)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("allowed", [True, False])
def test_text_of_earlier_attempts_needs_view_output(rerun, client, allowed):
    get = sign_in(client, *VIEWER, *["distcron.view_output"] * allowed)
    attempt = Attempt.objects.get()
    for page in (get("distcron:run", rerun.pk), get("admin:distcron_attempt_change", attempt.pk)):
        assert page.status_code == 200
        assert ("&lt;b&gt;first-output" in page.text, "first-trace" in page.text) == (
            allowed,
            allowed,
        )
    (facts,) = get("distcron:api_run", rerun.pk).json()["attempts"]
    assert facts["traceback"] == (attempt.traceback if allowed else None)
    for name in ("distcron:api_output", "distcron:run_output"):
        assert ("first-output" in get(name, rerun.pk, attempt=1).text) is allowed
        assert ("second-output" in get(name, rerun.pk, attempt=2).text) is allowed


@pytest.mark.tier("ci")
@pytest.mark.parametrize("number", ["0", "3", "first", "9" * 30])
def test_unknown_attempt_is_refused(rerun, client, number):
    get = sign_in(client, *VIEWER, "distcron.view_output")
    response = get("distcron:api_output", rerun.pk, attempt=number)
    assert response.status_code == 404
    assert "attempt" in response.json()["error"]
    assert ctl("output", str(rerun.pk), "--attempt", number).code != 0


def test_cli_shows_each_attempt(rerun):
    assert ctl("output", str(rerun.pk), "--attempt", "1").out == "<b>first-output\n"
    assert ctl("output", str(rerun.pk)).out == "second-output\n"
    assert "first-trace" in ctl("show", str(rerun.pk)).out
    assert "first-trace" in ctl("show", str(rerun.pk), "--json").data["attempts"][0]["traceback"]


@pytest.mark.tier("ci")
def test_secrets_are_masked_in_every_interface(client):
    schedule = make_schedule(job="tests.charge", arguments=ARGUMENTS)
    assert ctl("run", schedule.key).code == 0
    assert "hidden-" not in str(AuditEntry.objects.get().after)
    # As written before these values counted as secrets.
    AuditEntry.objects.update(after={"arguments": ARGUMENTS})
    run = Run.objects.get()
    claimed = start(run)
    assignment = Assignment(run.pk, schedule.pk, schedule.key, run.job, ARGUMENTS, run.due_at, 1, 1)
    checkpoints = {}
    context = assignment.context(on_checkpoint=checkpoints.__setitem__)
    outcome = execute(assignment, context=context, output_limit_bytes=10_000)
    lifecycle.store_checkpoints(checkpoints, tokens(claimed))
    finish(
        claimed, "failed", error=outcome.error, output=outcome.output, traceback=outcome.traceback
    )
    assert Run.objects.get().checkpoint == list(ARGUMENTS.values())

    more = ("view_output", "view_auditentry", "change_schedule", "run_schedule")
    get = sign_in(client, *VIEWER, *(f"distcron.{name}" for name in more))
    pages = [
        ("distcron:run", run.pk),
        ("distcron:schedule", schedule.pk),
        ("distcron:run_now", schedule.pk),
        ("distcron:audit",),
        ("distcron:api_run", run.pk),
        ("distcron:api_output", run.pk),
        ("distcron:api_schedule", schedule.key),
        ("admin:distcron_run_change", run.pk),
        ("admin:distcron_schedule_change", schedule.pk),
        ("admin:distcron_schedule_history", schedule.pk),
    ]
    commands = [("show", str(run.pk)), ("show", schedule.key), ("audit", "--json"), ("export",)]
    texts = {page: get(*page).text for page in pages} | {
        words: ctl(*words).out for words in commands
    }
    assert [where for where, text in texts.items() if "hidden-" in text] == []
    assert [where for where, text in texts.items() if "visible-1" not in text] == []
