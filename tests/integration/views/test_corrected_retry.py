"""Retrying a run after its schedule was corrected, and the run that made up for it."""

from datetime import UTC, datetime, timedelta

import pytest
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, FailureKey, Run
from distcron_app.queries.history.reruns import changed_arguments, find_rerun
from tests.factories import VIEWS, make_past_run, make_run, make_schedule, make_user
from tests.integration.views.run_page import values_of
from tests.integration.views.stale_pages import form_of

pytestmark = pytest.mark.django_db

NIGHT = datetime(2025, 6, 1, 6, 0, 0, 250, tzinfo=UTC)
OLD, NEW = {"api_key": "hunter2", "batch": 5}, {"api_key": "swordfish", "batch": 7}
KEY = {"idempotency_key": "12345678"}


def failed_run(current=NEW, **values):
    schedule = make_schedule(job="tests.call_api", arguments=current)
    return make_past_run(schedule, "failed", **{"scheduled_at": NIGHT, "arguments": OLD} | values)


def retry_url(run):
    return reverse("distcron:run_again", args=[run.pk])


def like_url(run):
    return f"{reverse('distcron:run_now', args=[run.schedule_id])}?like={run.pk}"


def use_current(run):
    return KEY | {"use_current": "yes"}


@pytest.mark.parametrize("url", [retry_url, like_url])
def test_the_current_arguments_are_offered_with_secrets_masked(admin_client, url):
    html = admin_client.get(url(failed_run())).text

    assert "batch=7" in html
    assert "Use the schedule’s current arguments" in html
    assert "<code>api_key</code>, <code>batch</code>" in html
    assert "hunter2" not in html
    assert "swordfish" not in html


@pytest.mark.parametrize("url", [retry_url, like_url])
def test_nothing_is_offered_if_the_arguments_are_the_same(admin_client, url):
    assert "current arguments" not in admin_client.get(url(failed_run(OLD))).text


def test_the_runs_own_arguments_are_shown_and_selected(admin_client):
    html = admin_client.get(retry_url(failed_run())).text
    assert "batch=5" in html
    assert html.count('name="use_current"') == 2
    assert 'name="use_current" value="" checked' in html
    assert "may be intentional" not in html


@pytest.mark.parametrize("posted", [{}, {"use_current": ""}])
def test_the_default_is_another_attempt_with_the_runs_own_arguments(admin_client, posted):
    run = failed_run()
    admin_client.post(retry_url(run), KEY | posted)
    assert list(Run.objects.values_list("pk", "state", "arguments")) == [(run.pk, "queued", OLD)]


def test_the_current_arguments_run_once_for_the_same_time(admin_client):
    run = failed_run()

    for _click in range(2):
        response = admin_client.post(retry_url(run), use_current(run) | {"reason": "typo"})

    new = Run.objects.get(state="queued")
    assert (new.arguments, new.scheduled_time) == (NEW, NIGHT)
    assert response.url == new.get_absolute_url()
    assert Run.objects.get(state="failed").arguments == OLD
    assert AuditEntry.objects.get(verb="run_now").reason == "typo"


@pytest.mark.parametrize("arguments", [OLD, NEW | {"batch": 9}])
def test_an_edit_that_the_user_has_not_seen_is_not_run(admin_client, arguments):
    run = failed_run()
    posted = form_of(admin_client.get(retry_url(run))) | use_current(run)
    run.schedule.arguments = arguments
    run.schedule.save()

    response = admin_client.post(retry_url(run), posted | {"reason": "typo"})

    assert response.status_code == 409
    assert "out of date, so this submission changed nothing" in response.text
    assert 'value="typo"' in response.text
    assert Run.objects.get().state == "failed"


def test_a_run_that_was_retried_in_the_meantime_is_not_repeated(admin_client):
    run = failed_run()
    Run.objects.update(state="succeeded")
    response = admin_client.post(retry_url(run), use_current(run))
    assert "Only a failed, cancelled or lost run can be retried." in response.text
    assert Run.objects.count() == 1


def test_a_changed_secret_is_noticed(admin_client):
    html = admin_client.get(retry_url(failed_run(OLD | {"api_key": "swordfish"}))).text
    assert "Only masked values differ." in html


def test_arguments_that_a_user_chose_are_pointed_out(admin_client):
    run = failed_run(trigger="manual", scheduled_at=None)
    assert "may be intentional" in admin_client.get(retry_url(run)).text


def test_a_command_job_is_compared_as_command_lines(admin_client):
    schedule = make_schedule(
        job="distcron.management_command", arguments={"command": "check", "args": ["--deploy"]}
    )
    run = make_past_run(schedule, "failed", arguments={"command": "check", "args": ["--deplyo"]})
    html = admin_client.get(retry_url(run)).text
    assert html.index("manage.py check --deplyo") < html.index("manage.py check --deploy")


@pytest.mark.parametrize("may_run_job", [True, False])
def test_a_changed_job_is_offered_only_with_its_permission(client, may_run_job):
    run = failed_run(job="project.demo.heartbeat", arguments={})
    client.force_login(make_user(*VIEWS, "run_schedule", *["auth.view_group"] * may_run_job))

    assert ("tests.call_api" in client.get(retry_url(run)).text) is may_run_job
    client.post(retry_url(run), use_current(run))

    queued = Run.objects.filter(state="queued").values_list("job", flat=True)
    assert list(queued) == ["tests.call_api"] * may_run_job


def test_the_form_for_different_arguments_can_start_with_the_current_ones(admin_client):
    url = f"{like_url(failed_run())}&current=1"
    page = admin_client.get(url)
    assert "batch=5" in page.text

    admin_client.post(url, values_of(page) | {"argument.batch": "8"})

    new = Run.objects.get(state="queued")
    assert (new.arguments, new.scheduled_time) == (NEW | {"batch": 8}, NIGHT)


def test_added_removed_and_retyped_arguments_count_as_changed():
    run = failed_run({"same": 1, "retyped": True, "added": None})
    run.arguments = {"same": 1, "retyped": 1, "removed": None}
    assert changed_arguments(run, run.schedule) == ["added", "removed", "retyped"]


@pytest.mark.every_database
@pytest.mark.parametrize("state", ["failed", "lost", "cancelled"])
@pytest.mark.parametrize(
    ("other", "words"), [("succeeded", "has succeeded"), ("queued", "is queued or running")]
)
def test_a_run_links_to_the_one_that_made_up_for_it(admin_client, state, other, words):
    run = make_past_run(make_schedule(), state, scheduled_at=NIGHT)
    rerun = make_run(run.schedule, other, trigger="manual", nominal_at=NIGHT, arguments={"a": 1})

    for url in (run.get_absolute_url(), retry_url(run), like_url(run)):
        notice = admin_client.get(url).text.split('id="rerun"')[1].split("</p>")[0]
        assert words in notice
        assert f'href="{rerun.get_absolute_url()}"' in notice


def test_other_work_does_not_make_up_for_a_run():
    run = failed_run()
    earlier = database_now() - timedelta(hours=1)
    make_run(run.schedule, "failed", nominal_at=NIGHT)
    make_run(run.schedule, nominal_at=NIGHT + timedelta(days=1))
    make_run(make_schedule(), nominal_at=NIGHT)
    make_run(run.schedule, nominal_at=NIGHT, due_at=earlier, arguments=OLD | {"batch": 1})
    assert find_rerun(run) is None


def test_a_success_is_preferred_to_a_newer_queued_run():
    run = failed_run()
    success = make_run(run.schedule, nominal_at=NIGHT)
    make_run(run.schedule, "queued", nominal_at=NIGHT)
    assert find_rerun(run) == success


def make_up_for(run, arguments):
    later = database_now()
    values = {"trigger": "manual", "nominal_at": NIGHT, "effective_at": NIGHT, "due_at": later}
    return make_run(run.schedule, "succeeded", arguments=arguments, **values)


@pytest.mark.parametrize(("current", "is_warned"), [(OLD, True), (NEW, False)])
def test_a_correction_of_one_run_says_that_the_schedule_is_unchanged(
    admin_client, current, is_warned
):
    run = failed_run(current)
    form = admin_client.get(like_url(run)).text
    rerun = make_up_for(run, NEW)

    failed, succeeded = (admin_client.get(each.get_absolute_url()).text for each in (run, rerun))

    notes = {"this-run-only": form, "uncorrected": failed, "overridden": succeeded}
    for name, html in notes.items():
        assert (f'id="{name}"' in html, "Edit the schedule" in html) == (is_warned, is_warned)


@pytest.mark.every_database
@pytest.mark.parametrize("path", ["runs/matching/retry/?state=failed", "failures/retry/?{query}"])
def test_a_bulk_retry_counts_the_runs_that_were_made_up_for(admin_client, path):
    repaired, _open = (failed_run(fingerprint="OSError") for _ in range(2))
    url = "/cron/" + path.format(query=FailureKey("tests.call_api", "", "OSError").query)
    assert 'id="made-up"' not in admin_client.get(url).text

    make_up_for(repaired, NEW)

    assert "succeeded in place of 1 of them" in admin_client.get(url).text
