"""Failures grouped by job and error, in the dashboard, the CLI and the API."""

import html
import re
from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, FailureKey, JobSilence, Run
from distcron_app.operations import actions, batches
from distcron_app.operations.silences import silence_failure
from distcron_app.operations.tokens import create_token
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.history import failures
from distcron_app.queries.monitoring.health import failing_runs
from distcron_app.queries.monitoring.overview import overview
from tests.factories import VIEWS, make_past_run, make_schedule, make_user
from tests.integration.schedulerctl import FAR, ctl

pytestmark = pytest.mark.django_db

BOOM = "OSError in shop.send"
ERROR = FailureKey("project.demo.heartbeat", "", BOOM)
COMMAND, SHELL, TASK = (
    f"distcron.{name}" for name in ("management_command", "shell_command", "celery_task")
)
AUTHOR = {"actor": "siti", "via": "cli"}
SILENCE = {"idempotency_key": "0123456789abcdef", "reason": "known", "until": "2090-01-01 00:00"}


def fail(count=1, fingerprint=BOOM, **values):
    """Return a failed run of each of ``count`` new schedules."""
    return [
        make_past_run(make_schedule(), "failed", fingerprint=fingerprint, **values)
        for _ in range(count)
    ]


def groups():
    return failures.job_groups(database_now() - timedelta(days=1))


def rows():
    return [
        (each.error.label, each.count, each.schedule_count)
        for each in overview(read_membership()).failing
    ]


def link(response, text):
    return html.unescape(re.search(f'href="([^"]*)">{text}<', response.text)[1])


@pytest.mark.tier("ci")
def test_commands_programs_and_tasks_are_jobs_of_their_own():
    for job, arguments, name in [
        (COMMAND, {"command": "report", "args": ["--customer=1"]}, "A"),
        (COMMAND, {"command": "report", "args": ["--customer=2"]}, "B"),
        (COMMAND, {"command": "Report"}, "C"),
        (TASK, {"task": "shop.mail"}, "D"),
        (TASK, {"task": "shop.bill"}, "E"),
        (SHELL, {"argv": ["/opt/backup", "1"]}, "F"),
        (SHELL, {"argv": ["/opt/backup", "2"]}, "G"),
        (SHELL, {"argv": ["/bin/sh", "-c", "dump"]}, "H"),
        (SHELL, {"argv": ["/usr/bin/python3.11", "load.py"]}, "I"),
        ("shop.run", {"command": "one"}, "J"),
        ("shop.run", {"command": "two"}, "K"),
    ]:
        fail(job=job, arguments=arguments, schedule_name=name)

    expected = {
        **{"manage.py report": 2, "manage.py Report": 1, "shop.mail": 1, "shop.bill": 1},
        **{"/opt/backup": 2, "/bin/sh (H)": 1, "/usr/bin/python3.11 (I)": 1, "shop.run": 2},
    }
    assert {each.error.label: each.schedule_count for each in groups()} == expected
    assert {label: count for label, count, _schedules in rows()} == expected
    since = database_now() - timedelta(days=1)
    assert all(failures.job_failures(each.error, since).count() == each.count for each in groups())


@pytest.mark.tier("ci")
def test_a_large_group_hides_no_other_and_costs_no_more_queries(monkeypatch):
    monkeypatch.setattr(failures, "MAX_RUNS", 5)
    monkeypatch.setattr(failures, "MAX_GROUPS", 5)
    fail(fingerprint="KeyError in shop.read")
    counts = []
    for count in (1, 11):
        make_past_run(fail(count)[0].schedule, "failed", fingerprint=BOOM)
        with CaptureQueriesContext(connection) as queries:
            listed, on_overview = groups(), rows()
        counts.append(len(queries))

    assert [(each.count, each.schedule_count) for each in listed] == [(14, 12), (1, 1)]
    assert on_overview == [(ERROR.job, 14, 12), (ERROR.job, 1, 1)]
    assert counts[0] == counts[1]


def test_a_group_needs_attention_until_its_last_schedule_recovers():
    first, *others = fail(3)
    for run in others:
        make_past_run(run.schedule)
    assert [each.run for each in overview(read_membership()).failing] == [first]
    make_past_run(first.schedule)
    data = overview(read_membership())
    assert (data.failing, [each.schedule_count for each in data.recovered]) == ([], [3])


@pytest.mark.tier("ci")
def test_the_overview_retries_failures_older_than_a_day(admin_client):
    fail(2, finished_at=database_now() - timedelta(days=3))
    fail()
    assert rows() == [(ERROR.job, 3, 3)]
    page = admin_client.get(link(admin_client.get("/cron/"), "Retry all…"))
    assert page.context["batch"].total == 3


def test_a_row_leads_to_its_runs_and_through_all_its_schedules(admin_client, monkeypatch):
    monkeypatch.setattr(failures, "MAX_GROUPS", 2)
    fail(job=COMMAND, arguments={"command": "other"})
    runs = fail(3, job=COMMAND, arguments={"command": "report"})
    page = admin_client.get("/cron/failures/")

    assert admin_client.get(link(page, "3")).text.count('<th scope="row">') == 3
    first = admin_client.get("/cron/failures/" + link(page, "3 schedules"))
    second = admin_client.get("/cron/failures/" + link(first, "Older →"))
    listed = [group.newest for each in (first, second) for group in each.context["groups"]]
    assert listed == runs[::-1]
    assert f"/schedules/{runs[0].schedule_id}/failures/silence/" in second.text


@pytest.mark.tier("ci")
def test_a_group_is_retried_in_batches_that_can_be_repeated(admin_client, monkeypatch):
    monkeypatch.setattr(batches, "_REQUEST_SECONDS", 0)
    monkeypatch.setattr(batches, "_BATCH_SIZE", 1)
    fail(fingerprint="KeyError in shop.read")
    runs = fail(3)
    url = link(admin_client.get("/cron/failures/"), "Retry all…")
    page = admin_client.get(url)
    assert "3 runs will be retried" in page.text
    fail()  # after the count

    for _ in runs:
        form = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.text))
        admin_client.post(url, form)
        page = admin_client.post(url, form)

    assert page.status_code == 302
    assert set(Run.objects.filter(state="queued")) == set(runs)
    assert AuditEntry.objects.filter(verb="run_again").count() == 3


@pytest.mark.tier("ci")
def test_a_silence_covers_later_schedules_of_its_command_until_it_is_ended(admin_client):
    (other,) = fail(job=COMMAND, arguments={"command": "Report"})
    fail(job=COMMAND, arguments={"command": "report"})
    url = link(admin_client.get("/cron/failures/"), "Silence…")
    for _ in range(2):
        assert admin_client.post(url, SILENCE).status_code == 302
    fail(job=COMMAND, arguments={"command": "report"})

    assert list(failing_runs().values()) == [other.pk]
    assert rows() == [("manage.py Report", 1, 1)]
    url = link(admin_client.get("/cron/failures/"), "End for all schedules…")
    assert admin_client.post(url, {"idempotency_key": "fedcba9876543210"}).status_code == 302
    assert len(failing_runs()) == 3
    entries = AuditEntry.objects.order_by("pk").values_list("verb", "object_label")
    label = f"manage.py report: {BOOM}"
    assert list(entries) == [("silence", label), ("end_silence", label)]
    for url in ("/cron/audit/", "/admin/distcron/auditentry/"):
        assert label in admin_client.get(url).text


def test_a_silence_without_failures_is_listed_until_it_expires(admin_client):
    actions.SILENCE_JOB.perform(ERROR, until=FAR, reason="known", user=None, **AUTHOR)
    assert "End for all schedules…" in admin_client.get("/cron/failures/").text
    JobSilence.objects.update(until=database_now() - timedelta(seconds=1))
    assert "End for all schedules…" not in admin_client.get("/cron/failures/").text
    fail()
    assert len(failing_runs()) == 1


def test_the_silence_of_one_schedule_does_not_cover_its_group():
    _first, last = fail(2)
    silence_failure(last.schedule, BOOM, until=FAR, reason="known", **AUTHOR)
    assert failures.with_silences(groups())[0].silence is None
    assert rows() == [(ERROR.job, 1, 1)]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("path", "permission"),
    [("retry", "run_schedule"), ("silence", "silence_failure"), ("end-silence", "silence_failure")],
)
def test_each_action_needs_its_permission_and_a_group(client, path, permission):
    fail()
    url = f"/cron/failures/{path}/?{ERROR.query}"
    client.force_login(make_user(*VIEWS))
    assert (client.get(url).status_code, client.post(url, SILENCE).status_code) == (403, 403)
    client.force_login(make_user(permission, *["view_run"] * (path == "retry")))
    assert client.get(url).status_code == 200
    for query in ("", f"job={ERROR.job}", f"{ERROR.query}%00", f"{ERROR.query}&days=2"):
        assert client.get(f"/cron/failures/{path}/?{query}").status_code == 404


def test_retrying_needs_the_permission_of_the_job(client):
    fail(job="tests.call_api")
    client.force_login(make_user("run_schedule", "view_run"))
    query = ERROR._replace(job="tests.call_api").query
    assert client.get(f"/cron/failures/retry/?{query}").status_code == 403


def test_the_command_line_groups_and_silences_on_request():
    run = str(fail(2)[0].pk)
    assert len(ctl("failures", "--json").data["failures"]) == 2
    assert ctl("failures", "--by-job").lines[1].split()[:3] == ["2", "2", ERROR.job]

    silence = ("silence", run, "--by-job", "--until", "2090-01-01T00:00Z", "--reason", "known")
    assert ctl(*silence, "--dry-run", "--json").data["job"] == ERROR.job
    assert len(failing_runs()) == 2
    assert ctl(*silence).code == 0
    (group,) = ctl("failures", "--by-job", "--json").data["groups"]
    assert (group["schedules"], group["silenced_until"]) == (2, "2090-01-01T00:00:00Z")
    assert all(each["silenced_until"] for each in ctl("failures", "--json").data["failures"])

    assert "--by-job" in ctl("end-silence", run).error
    assert ctl("end-silence", run, "--by-job", "--json").data["changed"]
    assert len(failing_runs()) == 2


def test_the_run_filters_tell_commands_apart():
    for command in ("report", "other"):
        fail(job=COMMAND, arguments={"command": command})
    assert ctl("retry", "--all", "--target", "report", "--dry-run", "--json").data["total"] == 1


def test_the_api_lists_and_silences_a_group(client):
    fail(2)
    user = make_user("view_run", "silence_failure")
    _token, secret = create_token(user, "tests", **AUTHOR)
    headers = {"Authorization": f"Bearer {secret}"}

    def post(verb, key="", **body):
        given = headers | ({"Idempotency-Key": key} if key else {})
        return client.post(f"/cron/api/failures/{verb}", body, "application/json", headers=given)

    (group,) = client.get("/cron/api/failures", headers=headers).json()["groups"]
    assert [group] == ctl("failures", "--by-job", "--json").data["groups"]
    key = {name: group[name] for name in ("job", "target", "failure")}
    problems = post("silence", job=ERROR.job).json()["problems"]
    assert {each["field"] for each in problems} == {"failure", "reason", "until"}
    for _ in range(2):
        answer = post("silence", "silence-1", **key, until="2090-01-01T00:00:00Z", reason="known")
        assert answer.json()["until"] == "2090-01-01T00:00:00Z"
    assert failing_runs() == {}
    assert [post("end-silence", **key).json()["changed"] for _ in range(2)] == [True, False]
    assert len(failing_runs()) == 2
