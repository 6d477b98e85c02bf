"""No route shows the data of a task's call to a user without ``view_output``."""

import itertools
import re
from pathlib import Path

import pytest
from django.contrib import admin
from django.test import Client
from django.urls import NoReverseMatch, reverse

import distcron_app
from distcron_app import urls
from distcron_app.database.instants import database_now
from distcron_app.jobs.task_calls import conceals_calls, shown_to
from distcron_app.locks.base import new_owner_token, scope_lock_name
from distcron_app.locks.levels import get_backend
from distcron_app.models import Attempt, Notification, Run
from distcron_app.operations.roles import OPERATOR, PERMISSIONS, VIEWER
from distcron_app.operations.tokens import create_token
from distcron_app.testing import run_due
from distcron_app.views.cache import QueryCache, clear_caches
from tests import sample_tasks as tasks
from tests.factories import make_node, make_user

pytestmark = pytest.mark.django_db
DATA = "sentinel"
REASON = {"reason": "an incident"}


@pytest.fixture
def calls(use_tasks, settings):
    """Return a successful, a failed, a running and a waiting call, with DATA in every text."""
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    use_tasks({"tests.sample_tasks.fail": {"concurrency_key": "{message}", "max_active": 1}})
    tasks.echo.enqueue(DATA, **{DATA: 1})
    tasks.fail.enqueue(DATA)
    _succeeded, failed = sorted(run_due(), key=lambda run: run.pk)
    tasks.fail.enqueue(DATA)
    tasks.fail.enqueue(DATA)
    *_, running, waiting = runs = list(Run.objects.order_by("pk"))
    now, texts = database_now(), {"progress_percent": 5, "progress_message": DATA}
    Run.objects.filter(pk=running.pk).update(
        state="running",
        attempt=2,
        owner_token="a",
        node=make_node(),
        started_at=now,
        checkpoint=[DATA],
        **texts,
    )
    Run.objects.filter(pk=waiting.pk).update(reason="retry", attempt=1, error=failed.error)
    Attempt.objects.create(
        run=running,
        number=1,
        fencing_token=1,
        ended_at=now,
        reason="error",
        error=failed.error,
        **texts,
    )
    Notification.objects.create(
        schedule=failed.schedule,
        recipient="ops@example.com",
        event="failed",
        at=now,
        planned_at=now,
        due_at=now,
        facts={"job": failed.job, "run": failed.pk, "error": failed.error},
    )
    names = (scope_lock_name(DATA), f"name:{DATA}")
    get_backend().acquire({name: new_owner_token() for name in names}, 60_000)
    return runs


def client_of(permissions):
    user = make_user(*(name.removeprefix("distcron.") for name in permissions))
    _token, secret = create_token(user, "test", actor="test", via="cli")
    client = Client(headers={"Authorization": f"Bearer {secret}"})
    client.force_login(user)
    return client


def every_url(calls):
    """Yield the URL of each route of the dashboard, the API and the admin, for each call."""
    schedules = {run.schedule for run in calls}
    values = {
        "run_id": [run.pk for run in calls],
        "schedule_id": [each.pk for each in schedules],
        "key": [each.key for each in schedules],
    }
    for route in urls.urlpatterns:
        names = list(route.pattern.converters)
        for chosen in itertools.product(*(values.get(name, ()) for name in names)):
            yield reverse(f"distcron:{route.name}", args=chosen) + (
                "?tasks=all" if re.fullmatch(r"runs.*|\w+_matching", route.name) else ""
            )
    failed = calls[1]
    yield f"/cron/failures/?job={failed.job}&failure={failed.fingerprint}"
    yield f"/cron/schedules/{failed.schedule_id}/run/?like={failed.pk}"
    yield f"/cron/locks/release/?name={scope_lock_name(DATA)}"
    for model in admin.site._registry:
        if model._meta.app_label == "distcron":
            prefix = f"admin:distcron_{model._meta.model_name}"
            yield reverse(f"{prefix}_changelist")
            for row, page in itertools.product(model.objects.all()[:4], ("change", "history")):
                try:
                    yield reverse(f"{prefix}_{page}", args=[row.pk])
                except NoReverseMatch:
                    continue


def text_of(response):
    return response.getvalue().decode()


# An operator can open every page that a viewer can, so CI crawls only as the operator.
@pytest.mark.parametrize(
    "group",
    [
        pytest.param(VIEWER, marks=pytest.mark.tier("matrix")),
        pytest.param(OPERATOR, marks=pytest.mark.tier("ci")),
    ],
)
def test_no_route_shows_a_call_without_view_output(calls, group):
    more = ["force_release_lock"] if group == OPERATOR else []
    client = client_of({*PERMISSIONS[group], *more} - {"distcron.view_output"})
    # A user who may see the calls fills the shared caches first.
    clear_caches()
    allowed = client_of(PERMISSIONS[OPERATOR])
    for page in ("", "failures/", "locks/", "tasks/", "queue/"):
        allowed.get(f"/cron/{page}")
    assert [url for url in every_url(calls) if DATA in text_of(client.get(url))] == []
    Run.objects.filter(pk=calls[2].pk).update(state="failed")
    for run, action in ((calls[3], "cancel"), (calls[1], "retry")):
        response = client.post(f"/cron/api/runs/{run.pk}/{action}", REASON, "application/json")
        assert (response.status_code == 200) is (group == OPERATOR)
        assert DATA not in response.text
    assert not conceals_calls()


def test_view_output_shows_a_call_in_each_interface(calls):
    client, pk = client_of(PERMISSIONS[OPERATOR]), calls[0].pk
    pages = (f"/cron/runs/{pk}/", f"/cron/api/runs/{pk}", "/cron/runs/export.csv", "/cron/locks/")
    for url in (*pages, reverse("admin:distcron_run_change", args=[pk])):
        assert DATA in text_of(client.get(url)), url


@pytest.mark.every_database
@pytest.mark.parametrize(("group", "is_found"), [(VIEWER, False), (OPERATOR, True)])
def test_a_search_does_not_confirm_a_guess(calls, group, is_found):
    client, failed = client_of(PERMISSIONS[group]), calls[1]
    for text, expected in ((DATA[:5], is_found), ("Declined", True)):
        for url in ("/cron/api/runs", "/cron/runs/export.json"):
            assert (f'"id": {failed.pk},' in text_of(client.get(url, {"q": text}))) is expected
        listed = client.get(reverse("admin:distcron_run_changelist"), {"q": text}).context["cl"]
        assert (failed in listed.result_list) is expected
    for lookup in ("arguments__message__startswith", "result__0", "error__contains"):
        assert (
            client.get(reverse("admin:distcron_run_changelist"), {lookup: "s"}).status_code == 400
        )


def test_templates_use_the_shown_texts():
    stored = re.compile(r"\b(run|attempt|newest)\.(error|result|progress_message)\b")
    templates = Path(distcron_app.__file__).with_name("templates").rglob("*.html")
    assert [path.name for path in templates if stored.search(path.read_text())] == []


def test_a_cached_query_is_not_shared_with_a_user_without_view_output(rf):
    cache, request = QueryCache(conceals_calls, 60), rf.get("/")
    request.user = make_user()
    assert cache.get().value is False
    with shown_to(request):
        assert cache.get().value is True
