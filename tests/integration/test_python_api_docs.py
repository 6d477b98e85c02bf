"""Execute the guide "Managing schedules from Python". ``tests/hosts`` runs its customer model."""

from datetime import UTC, datetime, timedelta
from types import ModuleType

import pytest
from django.urls import path

from distcron_app import schedules
from distcron_app.testing import frozen_clock, run_due, run_until
from tests.code import Code
from tests.docs import code_blocks, example, schedulerctl_calls
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

PAGE = "docs/how-to/python-api.md"


@pytest.mark.tier("ci")
def test_schedule_is_created_changed_and_deleted(db, monkeypatch):
    Code(monkeypatch)
    exec(example(PAGE, "shop/jobs.py"), {"__name__": "shop.jobs"})

    with frozen_clock(datetime(2027, 1, 4, tzinfo=UTC)):
        exec(example(PAGE, "In a view, a job or the shell"), {})
        (run,) = run_until(timedelta(days=1), only="digest-42")
        assert (run.scheduled_at.hour, run.result) == (1, "sent to customer 42")

        exec(example(PAGE, "Other operations"), {})
        (run,) = run_until(timedelta(days=3), only="welcome-43")
        assert run.result == "sent to customer 43"


def test_tag_pauses_one_customer(db):
    for number in (42, 420):
        make_schedule(f"digest-{number}", tags=f"customer-{number}")
    (call,) = schedulerctl_calls(PAGE)
    assert ctl(*call, "--yes").code == 0
    assert [schedules.get(f"digest-{n}").state for n in (42, 420)] == ["paused", "active"]


def test_status_page_shows_and_queues_runs(client, django_user_model, settings, tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/digest.html").write_text(code_blocks(PAGE, "django")[0])
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"DIRS": [tmp_path]}]
    urls = ModuleType("urls")
    exec(example(PAGE, "shop/views.py"), vars(urls))
    urls.urlpatterns = [path("", urls.digest)]
    settings.ROOT_URLCONF = urls
    user = django_user_model.objects.create_user("customer")
    client.force_login(user)

    with frozen_clock(datetime(2027, 1, 4, 0, 0, 1, tzinfo=UTC)):
        schedule = make_schedule(f"digest-{user.pk}")
        assert "is queued" in client.post("/", follow=True).text
        assert "already queued" in client.post("/", follow=True).text
        (run,) = run_due(timedelta(0))
    context = client.get("/").context
    assert (context["last_run"], context["next_run_at"]) == (run, schedule.next_run_at)
