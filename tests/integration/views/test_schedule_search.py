"""The admin and the dashboard share one search of schedules."""

import pytest
from django.http import QueryDict
from django.urls import reverse

from distcron_app.forms.filters import ScheduleFilters
from distcron_app.models import Schedule
from distcron_app.views.actions.schedules import selected_schedules
from tests.factories import make_schedule

pytestmark = pytest.mark.django_db

ADMIN = "admin:distcron_schedule_changelist"


@pytest.fixture(autouse=True)
def _schedules():
    for number in (142, 42, 420):
        for kind in ("digest", "export"):
            name = f"{kind.title()} for Shop {number}"
            make_schedule(f"{kind}-{number}", name=name, tags=f"customer-{number}")
    make_schedule("zip", name="Zip Überweisungen", notes="Ask Finance", owner="ops")
    make_schedule("archive", tags="zip")
    make_schedule("a-zipper", name="A zipper")
    make_schedule("greet", job="project.demo.greet", arguments={"name": "hunter2"})


def in_dashboard(client, **query):
    return [row.schedule.key for row in client.get("/cron/schedules/", query).context["rows"]]


def in_admin(client, **query):
    return [each.key for each in client.get(reverse(ADMIN), query).context["cl"].result_list]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("export 42", ["export-42", "export-142", "export-420"]),
        ("42   EXPORT", ["export-42", "export-142", "export-420"]),
        ('"shop 42" digest', ["digest-42", "digest-420"]),
        ("Customer-42", ["digest-42", "export-42", "digest-420", "export-420"]),
        ("zip", ["zip", "archive", "a-zipper"]),
        ("finance ops", ["zip"]),
        ("überweisungen", ["zip"]),
        ("demo.greet", ["greet"]),
        ("hunter2", []),
        ("export nothing", []),
        ('"', []),
        ("%", []),
        (" ".join(map(str, range(70))), []),
    ],
)
def test_both_lists_and_their_bulk_actions_find_the_same(admin_client, text, expected):
    assert in_dashboard(admin_client, q=text) == expected
    assert in_admin(admin_client, q=text) == expected
    query = QueryDict(mutable=True)
    query.update({"q": text, "all": "yes"})
    assert {each.key for each in selected_schedules(query)} == set(expected)


@pytest.mark.every_database
def test_every_database_ranks_alike(admin_client):
    assert in_admin(admin_client, q="ZIP") == ["zip", "archive", "a-zipper"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("text", ["", " ", '""'])
def test_a_search_without_words_finds_everything(admin_client, text):
    found = in_admin(admin_client, q=text)
    assert (len(found), found) == (Schedule.objects.count(), in_dashboard(admin_client, q=text))


def test_a_chosen_order_outranks_relevance(admin_client):
    assert in_admin(admin_client, q="zip", o="2") == ["a-zipper", "archive", "zip"]
    assert in_dashboard(admin_client, q="zip", sort="next") == ["zip", "archive", "a-zipper"]


@pytest.mark.parametrize(("text", "count"), [("export 42", 0), ("Shop 42", 4), ("finance", 0)])
def test_the_api_still_matches_a_phrase(text, count):
    form = ScheduleFilters({"q": text})
    assert form.is_valid()
    assert form.schedules().count() == count


@pytest.mark.tier("ci")
def test_a_searched_tag_leads_to_its_filter(admin_client):
    for url, state in ((reverse(ADMIN), "state__exact"), ("/cron/schedules/", "state")):
        page = admin_client.get(url, {"q": "customer-42", state: "active"})
        assert f'href="?{state}=active&amp;tag=customer-42"' in page.text
        assert "Show only the tag" not in admin_client.get(url, {"q": "customer-4"}).text
    expected = ["digest-42", "export-42"]
    assert in_admin(admin_client, tag="customer-42") == expected
    assert in_dashboard(admin_client, tag="customer-42") == expected
