"""Links and redirects between the admin and the dashboard."""

import pytest
from django.urls import reverse
from django.utils.http import urlencode

from distcron_app.models import Schedule
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import url

pytestmark = pytest.mark.django_db

LIST = "admin:distcron_schedule_changelist"


def with_next(path, target):
    return f"{path}?{urlencode({'next': target})}"


def save(client, path, **values):
    return client.post(path, inputs(client.get(path).text) | values)


@pytest.mark.tier("ci")
def test_saving_returns_to_next_even_after_save_and_continue(admin_client):
    target = reverse("distcron:schedules") + "?state=active&q=a"
    continued = save(admin_client, with_next(url(make_schedule()), target), _continue="1")
    assert save(admin_client, continued.url, name="Renamed").url == target


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "target",
    ["", "https://other.invalid/", "//other.invalid/", "javascript:x", "relative", "/" + "é" * 400],
    ids=lambda target: target[:12],
)
def test_an_unusable_next_is_ignored(admin_client, target):
    assert admin_client.post(with_next(reverse(ADD), target), new_schedule_data()).url == reverse(
        LIST
    )


@pytest.mark.parametrize("namespace", ["distcron", "admin:distcron"])
def test_a_schedule_added_from_the_dashboard_opens_there_even_on_a_double_click(
    admin_client, namespace
):
    path = with_next(reverse(ADD), reverse(f"{namespace}:schedules"))
    urls = {
        admin_client.post(path, new_schedule_data(idempotency_key="k")).url for _click in range(2)
    }
    assert urls == {reverse(f"{namespace}:schedule", args=[Schedule.objects.get().pk])}


def test_a_schedule_added_from_another_page_returns_there(admin_client):
    assert (
        admin_client.post(with_next(reverse(ADD), "/billing/"), new_schedule_data()).url
        == "/billing/"
    )


@pytest.mark.parametrize(
    ("model", "route"),
    [("schedule", "schedules"), ("run", "runs"), ("node", "nodes"), ("auditentry", "audit")],
)
def test_lists_link_to_the_dashboard(admin_client, model, route):
    page = admin_client.get(reverse(f"admin:distcron_{model}_changelist")).text
    assert f'href="{reverse(f"distcron:{route}")}"' in page


@pytest.mark.tier("ci")
@pytest.mark.parametrize("permission", ["view_schedule", "change_schedule"])
def test_a_schedule_links_to_its_dashboard_page_only_with_the_view_permission(client, permission):
    schedule = make_schedule()
    client.force_login(make_user(f"distcron.{permission}"))
    link = f'href="{schedule.get_absolute_url()}"'
    response = client.get(url(schedule))
    assert response.status_code == 200
    assert (link in response.text) == (permission == "view_schedule")
