"""A request has the same effect, audit entries and refusals in every interface."""

import contextlib
import inspect
import re
from datetime import timedelta
from pathlib import Path

import pytest
from django.contrib.admin.models import LogEntry
from django.db import transaction
from django.db.models import Value
from django.db.models.functions import Concat

import distcron_app
from distcron_app import models, schedules
from distcron_app.database.connection import atomic, connection
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.models.node_controls import NodePause
from distcron_app.operations import actions
from tests.factories import make_past_run, make_run, make_schedule, make_user
from tests.integration.actions.cases import (
    CASES,
    EXEMPT,
    ON_RUNS,
    PERMISSIONS,
    WITHOUT_JOB_PERMISSION,
)
from tests.integration.actions.interfaces import DENIED, DONE, INTERFACES, INVALID
from tests.integration.schedulerctl import ctl
from tests.sizes import size

pytestmark = pytest.mark.django_db

ACTIONS = {name: each for name, each in vars(actions).items() if isinstance(each, actions.Action)}
RESTRICTED = {"job": "tests.call_api", "arguments": {"api_key": "secret"}}
JOB_PERMISSION = "auth.view_group"
VIEWS = ("view_schedule", "view_run", "view_node", "view_auditentry")
SOURCES = {
    "admin": "admin/schedule_actions.py",
    "dashboard": "views/actions/*.py",
    "api": "views/api/*.py",
    "cli": "management/cli/subcommands/*.py",
    "python": "schedules.py",
}
ROWS = {
    Schedule: ("key", "state", "state_reason", "timezone", "spread_seconds", "next_run_at"),
    Run: ("schedule_name", "state", "reason", "trigger", "arguments", "nominal_at", "details"),
    models.Backfill: ("schedule_name", "state", "planned"),
    models.FailureSilence: ("schedule__key", "fingerprint", "until"),
    models.JobSilence: ("job", "fingerprint", "until"),
    models.Node: ("name", "state"),
    NodePause: ("name", "environment", "until", "reason"),
    models.Maintenance: ("reason",),
}


def user_in(role, action):
    other_views = set(VIEWS) - {"view_run" if action in ON_RUNS else "view_schedule"}
    permissions = {
        "viewer": (*VIEWS, JOB_PERMISSION),
        "blind": (*other_views, PERMISSIONS[action], JOB_PERMISSION),
        "operator": (*VIEWS, PERMISSIONS[action]),
        "owner": (*VIEWS, PERMISSIONS[action], JOB_PERMISSION),
    }
    return make_user(*permissions[role], username="siti")


def snapshot():
    rows = {
        model.__name__: sorted(model.objects.values_list(*names), key=repr)
        for model, names in ROWS.items()
    }
    rows["attempts"] = sorted(Schedule.objects.values_list("key", "max_attempts"))
    entries = AuditEntry.objects.filter(actor="siti")
    return rows | {"audit": sorted(entries.values_list("verb", "object_type", "reason"))}


@contextlib.contextmanager
def rolled_back():
    with transaction.atomic(), atomic():
        yield
        transaction.set_rollback(True)
        connection.set_rollback(True)


def expected_count(case, role):
    """Return the number of objects that change, or None for a refusal."""
    is_restricted = role == "operator" and case.action not in WITHOUT_JOB_PERMISSION
    if role in ("viewer", "blind") or (is_restricted and not case.is_selection):
        return None
    return 1 + (case.is_selection and not is_restricted)


def tier_of(case, role):
    """An operator only repeats the owner's case if the action needs no permission for the job."""
    return "matrix" if role == "operator" and case.action in WITHOUT_JOB_PERMISSION else "ci"


@pytest.mark.parametrize(
    ("case", "role"),
    [
        pytest.param(
            case,
            role,
            id=f"{case.name}-{role}",
            marks=() if case is CASES[0] else pytest.mark.tier(tier_of(case, role)),
        )
        for case in CASES
        for role in ("viewer", "operator", "owner", *["blind"] * case.is_selection)
    ],
)
def test_every_interface_agrees(case, role):
    close = make_schedule("close", tags="both", **RESTRICTED)
    prepared = case.prepare(close)
    case.prepare(make_schedule("open", tags="both"))
    user, before, effects = user_in(role, case.action), snapshot(), {}
    for name, request in case.requests.items():
        treated, other = case.differs.get(name, (None, None))
        count = expected_count(case, other if role == treated else role)
        target = request if callable(request) else request.format(s=close, o=prepared)
        with rolled_back():
            outcome = INTERFACES[name](user, target, {"reason": "why"} | case.fields)
            after = snapshot()
            is_close_changed = snapshot_of_close(after) != snapshot_of_close(before)
        if count is None:
            assert (name, outcome, after) == (name, DENIED, before)
            continue
        verbs = [(verb, reason) for verb, _type, reason in after["audit"]]
        assert (name, outcome, verbs) == (name, DONE, [(case.verb, "why")] * count)
        assert after == effects.setdefault(count, after), name
        assert after | {"audit": []} != before, name
        if case.is_selection:
            assert is_close_changed is (count == 2), name


class AuditFailure(Exception):
    pass


def audit_cases():
    """CI takes each action through one of its interfaces, and the interfaces in turn."""
    for turn, case in enumerate(CASES):
        names = list(case.requests)
        for name in size([names[turn % len(names)]], full=names):
            yield pytest.param(case, name, id=f"{case.name}-{name}")


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("case", "name"), list(audit_cases()))
def test_a_failed_audit_write_rolls_back_the_action(case, name):
    def fail(execute, sql, params, *rest):
        # The API's token is only part of the setup.
        if re.search(r"INSERT INTO .?distcron_auditentry", sql) and "apitoken" not in str(params):
            raise AuditFailure
        return execute(sql, params, *rest)

    close = make_schedule("close", tags="both", **RESTRICTED)
    prepared, request = case.prepare(close), case.requests[name]
    case.prepare(make_schedule("open", tags="both"))
    target = request if callable(request) else request.format(s=close, o=prepared)
    user, before = user_in("owner", case.action), snapshot()
    with connection.execute_wrapper(fail), pytest.raises(AuditFailure):
        INTERFACES[name](user, target, {"reason": "why"} | case.fields)
    assert snapshot() == before
    assert not LogEntry.objects.exists()


def snapshot_of_close(rows):
    return [row for each in rows.values() for row in each if row[0].lower().startswith("close")]


@pytest.mark.parametrize("name", ACTIONS)
def test_an_action_has_a_case_for_each_interface_that_offers_it(name):
    package = Path(distcron_app.__file__).parent
    offered = {
        interface
        for interface, pattern in SOURCES.items()
        if any(re.search(rf"actions\.{name}\b", f.read_text()) for f in package.glob(pattern))
    }
    covered = {each for case in CASES if case.action is ACTIONS[name] for each in case.requests}
    if ACTIONS[name] in EXEMPT:
        assert (Path(__file__).parents[1] / EXEMPT[ACTIONS[name]]).exists()
    else:
        assert offered and offered <= covered


def perform(action, **given):
    """Perform an action with None for each required argument that is not given."""
    parameters = inspect.signature(action.operation).parameters.values()
    required = [p.name for p in parameters if p.default is p.empty and p.kind != p.VAR_KEYWORD]
    return action.perform(**dict.fromkeys(required) | {"actor": "siti", "via": "cli"} | given)


@pytest.mark.parametrize("name", ACTIONS)
def test_an_action_checks_its_input_without_an_interface(name):
    action = ACTIONS[name]
    with pytest.raises(actions.MissingPermission) as denied:
        perform(action, user=make_user())
    assert denied.value.permission == f"distcron.{PERMISSIONS[action]}"
    with pytest.raises(TypeError, match="user=None"):
        perform(action)
    if action.requires_reason:
        with pytest.raises(actions.InvalidInput) as invalid:
            perform(action, user=None, reason=" ")
        assert invalid.value.field == "reason"
    if action not in WITHOUT_JOB_PERMISSION:
        # The restricted job is not the first.
        targets = [Schedule(job="project.demo.heartbeat"), Schedule(**RESTRICTED)]
        user = make_user(PERMISSIONS[action], *VIEWS)
        assert action.missing_permission(user, targets) == JOB_PERMISSION


def states(model=Schedule, name="key"):
    return dict(model.objects.values_list(name, "state"))


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("case", "name"),
    [
        pytest.param(case, name, id=f"{case.name}-{name}")
        for case in CASES
        for name in case.requests
        if case.action is actions.PAUSE
    ],
)
def test_a_finished_schedule_is_paused_only_if_it_is_named(case, name):
    close = make_schedule("close", tags="both")
    make_schedule("open", tags="both")
    Schedule.objects.filter(key="close").update(state="exhausted", next_run_at=None)
    request = case.requests[name]
    target = request if callable(request) else request.format(s=close)
    INTERFACES[name](user_in("owner", case.action), target, {"reason": "why"})
    # The released CLI reports a finished schedule without an open run as unchanged.
    is_paused = not case.is_selection and name != "cli"
    assert states() == {
        "close": "paused" if is_paused else "exhausted",
        "open": "paused" if case.is_selection else "active",
    }


@pytest.mark.parametrize(
    ("selection", "run_state", "expected"),
    [
        ("poll", "running", "paused"),
        ("poll", "queued", "paused"),
        ("poll", "succeeded", "active"),
        ("--all", "running", "active"),
    ],
)
def test_the_cli_stops_a_one_off_that_reschedules_itself(selection, run_state, expected):
    schedules.run_once("tests.fail", timedelta(minutes=5), key="poll")
    Schedule.objects.update(state="exhausted", next_run_at=None)
    make_run(schedule=Schedule.objects.get(), state=run_state)
    ctl("pause", selection, "--reason=done", "--yes")
    schedules.run_once("tests.fail", timedelta(minutes=10), key="poll")
    assert states() == {"poll": expected}


def test_selecting_all_in_the_admin_is_a_filter(admin_client):
    finished = make_schedule("close")
    Schedule.objects.update(state="exhausted", next_run_at=None)
    form = {"action": "pause_selected", "_selected_action": finished.pk, "index": 0}
    pages = [
        admin_client.post("/admin/distcron/schedule/", form | {"select_across": value})
        for value in "01"
    ]
    assert ["nothing to do" in page.text for page in pages] == [False, True]


@pytest.mark.parametrize("url", ["failures/retry/", "schedules/{}/failures/again/"])
def test_counting_a_group_of_failures_needs_the_view_permission(client, url):
    run = make_past_run(make_schedule(), "failed", fingerprint="OSError")
    url = f"/cron/{url.format(run.schedule_id)}?job={run.job}&failure=OSError"
    client.force_login(user_in("blind", actions.RETRY_RUN))
    form = {"ids": run.pk, "idempotency_key": "12345678"}
    assert client.get(url).status_code == client.post(url, form).status_code == 403


class TestANumberAsKey:
    @pytest.fixture(autouse=True)
    def number(self):
        payroll = make_schedule("payroll")
        customer = make_schedule(str(payroll.pk), name="Customer")
        for schedule in (payroll, customer):
            make_past_run(schedule, "failed")
        return payroll.pk

    def retry(self, name, query):
        target = {"dashboard": "runs/matching/retry/?", "api": "POST bulk/retry?"}[name] + query
        outcome = INTERFACES[name](user_in("owner", actions.RETRY_RUN), target, {"reason": "x"})
        queued = Run.objects.filter(state="queued").values_list("schedule_name", flat=True)
        return outcome, list(queued)

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("name", ["dashboard", "api"])
    @pytest.mark.parametrize(
        ("field", "result"),
        [
            ("schedule", (INVALID, [])),
            ("schedule_id", (DONE, ["Payroll"])),
            ("schedule_key", (DONE, ["Customer"])),
        ],
    )
    def test_an_action_refuses_one_that_is_also_an_id(self, number, name, field, result):
        assert self.retry(name, f"{field}={number}") == result

    def test_the_id_of_a_deleted_schedule_counts_while_it_has_runs(self, number):
        Schedule.objects.get(pk=number).delete()
        with rolled_back():
            assert self.retry("api", f"schedule={number}") == (INVALID, [])
        Run.objects.filter(schedule_name="Payroll").delete()
        assert self.retry("api", f"schedule={number}") == (DONE, ["Customer"])

    def test_the_cli_takes_it_as_the_key(self, number):
        assert ctl("retry", "--all", "--schedule", str(number), "--yes").code == 0
        assert states(Run, "schedule_name") == {"Payroll": "failed", "Customer": "queued"}

    def test_a_list_takes_it_as_the_id(self, admin_client, number):
        (run,) = admin_client.get("/cron/runs/", {"schedule": number}).context["page"].rows
        assert run.schedule_name == "Payroll"

    def test_filters_that_contradict_each_other_are_refused(self, admin_client, number):
        query = {"schedule_id": number, "schedule_key": number}
        assert admin_client.get("/cron/runs/matching/retry/", query).status_code == 400

    @pytest.mark.tier("ci")
    def test_links_to_its_runs_are_explicit(self, admin_client, number):
        customer = Schedule.objects.get(key=number)
        assert "/runs/?schedule=" not in admin_client.get(customer.get_absolute_url()).text
        calendar = admin_client.get("/cron/calendar/", {"schedule": customer.pk})
        assert f"/runs/?schedule_key={number}&" in calendar.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("name", "target"),
    [
        ("api", "POST bulk/pause?exact_job=tests.digest-1"),
        ("api", "POST bulk/pause?schedule_key=digest-1"),
        ("api", "POST bulk/pause?schedule_id={}"),
        ("dashboard", "schedules/chosen/pause/?all=1&exact_job=tests.digest-1"),
        ("admin", "pause/?all=1&schedule_key=digest-1"),
        ("cli", "pause --all --exact-job tests.digest-1 --yes"),
    ],
)
def test_an_exact_filter_leaves_similar_names(name, target):
    first, _other = make_schedule("digest-1"), make_schedule("digest-10")
    Schedule.objects.update(job=Concat(Value("tests."), "key"))
    INTERFACES[name](user_in("owner", actions.PAUSE), target.format(first.pk), {"reason": "x"})
    assert states() == {"digest-1": "paused", "digest-10": "active"}


def test_a_confirmation_shows_the_jobs_and_times_as_understood(admin_client, settings):
    settings.TIME_ZONE = "Europe/Riga"
    make_past_run(make_schedule("close"), "failed")
    since = ("--since", "2026-01-05 08:00", "--dry-run")
    # With one schedule, the released flag is in that schedule's zone.
    assert "2026 08:00 WIB" in ctl("retry", "--all", "--schedule", "close", *since).error
    assert "2026 08:00 EET" in ctl("retry", "--all", "--key-prefix", "close", *since).error
    paused = ctl("pause", "--all", "--job", "heart", "--reason", "x", "--dry-run")
    assert "1  project.demo.heartbeat" in paused.error
    page = admin_client.get("/cron/runs/matching/retry/", {"since": "2026-01-05T06:00Z"})
    assert "2026-01-05 08:00:00 Europe/Riga" in page.text
    page = admin_client.get("/cron/schedules/chosen/pause/", {"all": 1, "job": "heart"})
    assert page.context["jobs"] == [("project.demo.heartbeat", 1)]
