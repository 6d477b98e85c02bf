"""Each action in the admin leads to the object that the user works on next."""

import pytest
from django.urls import reverse

from distcron_app.models import Backfill, Run, Schedule
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import inputs
from tests.integration.admin.schedule_pages import LIST, url

pytestmark = pytest.mark.django_db


def act(client, name, *schedules, **more):
    ids = ",".join(str(each.pk) for each in schedules)
    data = {"ids": ids, "confirm": "yes", "reason": "A test", "idempotency_key": "12345678"}
    return client.post(reverse("admin:distcron_schedule_act", args=[name]), data | more).url


def test_duplicate_opens_the_copy_also_after_a_double_click(admin_client):
    original = make_schedule("report")
    pages = {act(admin_client, "duplicate", original) for _click in range(2)}
    assert pages == {url(Schedule.objects.get(key="report-copy"))}
    assert act(admin_client, "duplicate", original, make_schedule()) == reverse(LIST)


@pytest.mark.tier("ci")
def test_a_copy_from_the_dashboard_returns_to_its_own_page(admin_client):
    original = make_schedule()
    start = original.get_absolute_url()
    data = inputs(admin_client.get(url(original)).text) | {"_saveasnew": "1"}
    pages = [
        act(admin_client, "duplicate", original, _next=start),
        admin_client.post(f"{url(original)}?next={start}", data).url,
    ]
    copies = Schedule.objects.order_by("pk")[1:]
    assert pages == [f"{url(each)}?next={each.get_absolute_url()}" for each in copies]


def test_run_now_opens_the_run_if_the_user_may_see_it(admin_client, client):
    page = act(admin_client, "run", make_schedule())
    assert page == reverse("admin:distcron_run_change", args=[Run.objects.get().pk])
    client.force_login(make_user("view_schedule", "run_schedule"))
    schedule = make_schedule()
    assert act(client, "run", schedule) == url(schedule)


def test_backfill_opens_its_progress(admin_client):
    schedule = make_schedule(cron="0 9 * * *")
    period = {"first_at": "2025-01-01", "last_at": "2025-01-02", "agreed": f"{schedule.pk}:2"}
    options = {"overlap": Backfill.Overlap.ONE_BY_ONE, "repeat": Backfill.Repeat.NONE}
    page = act(admin_client, "backfill", schedule, **period, **options)
    assert page.endswith(f"/backfills/{Backfill.objects.get().pk}/")


def test_an_action_returns_to_the_filtered_list_but_not_to_another_host(admin_client):
    schedule, listed = make_schedule(tags="billing"), f"{reverse(LIST)}?tag=billing"
    selection = {"action": "pause_selected", "_selected_action": schedule.pk}
    for page in (admin_client.get(listed), admin_client.post(listed, selection)):
        assert f'name="_next" value="{listed}"' in page.text
    assert act(admin_client, "pause", schedule, _next=listed) == listed
    assert act(admin_client, "resume", schedule, _next="//example.com/") == url(schedule)
