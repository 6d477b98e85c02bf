"""Choosing what a built-in job runs needs the permission to edit the schedule."""

import pytest
from celery import Celery

from distcron_app.jobs.sending import celery_tasks
from distcron_app.models import Run
from tests.factories import VIEWS, make_schedule, make_user
from tests.integration.security.edits import PERIOD, Person

pytestmark = pytest.mark.django_db

OPERATOR = (*VIEWS, "run_schedule", "backfill_schedule")
WAYS = [
    *(f"run_{way}" for way in ("by_api", "in_dashboard", "in_admin", "in_python", "by_cli")),
    *(f"backfill_{way}" for way in ("by_api", "in_dashboard", "by_cli")),
]
COMMAND = "distcron.management_command"
# The stored arguments, others with the same target, and others with a new one.
CASES = {
    COMMAND: (
        {"command": "clearsessions"},
        {"command": "clearsessions", "args": ["--verbosity=2"]},
        {"command": "flush", "args": ["--noinput"]},
    ),
    "distcron.shell_command": (
        {"argv": ["/bin/echo", "a"]},
        {"argv": ["/bin/echo", "b"]},
        {"argv": ["/bin/false", "a"]},
    ),
    "distcron.celery_task": (
        {"task": "shop.total"},
        {"task": "shop.total", "args": [1]},
        {"task": "shop.wipe"},
    ),
}


@pytest.fixture(autouse=True)
def _allowlists(settings):
    settings.DISTCRON = settings.DISTCRON | {
        "LOCK_BACKEND": "memory",
        "MANAGEMENT_COMMANDS": ["clearsessions", "flush"],
        "SHELL_COMMANDS": ["/bin/echo", "/bin/false"],
        "CELERY_TASKS": ["shop.total", "shop.wipe"],
    }


@pytest.fixture(autouse=True)
def _celery_app(monkeypatch):
    app = Celery("shop", broker="memory://", set_as_current=False, fixups=[])
    monkeypatch.setattr(celery_tasks, "project_app", lambda: app)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("how", WAYS)
def test_an_operator_cannot_choose_another_command(how):
    stored, _same, other = CASES[COMMAND]
    schedule = make_schedule(job=COMMAND, arguments=stored)
    assert "distcron.change_schedule" in getattr(Person(make_user(*OPERATOR)), how)(schedule, other)
    assert not Run.objects.exists()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("job", CASES)
@pytest.mark.parametrize("how", ["run_by_api", "backfill_by_api"])
def test_only_the_target_needs_the_permission_to_edit(job, how):
    stored, same, other = CASES[job]
    operator, editor = Person(make_user(*OPERATOR)), Person(make_user(*OPERATOR, "change_schedule"))
    for person, arguments in ((operator, other), (operator, same), (editor, other)):
        getattr(person, how)(make_schedule(job=job, arguments=stored), arguments)
    assert list(Run.objects.order_by("pk").values_list("arguments", flat=True)) == [same, other]


def test_a_dry_run_is_refused_as_the_backfill_would_be():
    stored, _same, other = CASES[COMMAND]
    schedule = make_schedule(job=COMMAND, arguments=stored)
    body = PERIOD | {"arguments": other, "dry_run": True}
    response = Person(make_user(*OPERATOR)).api("POST", f"schedules/{schedule.key}/backfill", body)
    assert response.status_code == 403
