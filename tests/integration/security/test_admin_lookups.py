"""The admin's lists accept only the lookups and orderings that their pages offer."""

import html
import re

import pytest
from django.contrib import admin
from django.contrib.auth.models import User
from django.db.models import JSONField
from django.urls import reverse

from distcron_app.admin import RunAdmin, ScheduleAdmin
from distcron_app.models import ApiToken, Attempt, AuditEntry, Calendar, Node, Run, Schedule
from distcron_app.operations.tokens import create_token
from tests.factories import make_node, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

MODELS = (Schedule, Run, Attempt, AuditEntry, Node, Calendar, ApiToken)


@pytest.fixture
def request_of_admin(rf, admin_user):
    request = rf.get("/")
    request.user = admin_user
    return request


def list_url(model):
    return reverse(f"admin:{model._meta.app_label}_{model._meta.model_name}_changelist")


def test_a_viewer_cannot_guess_a_masked_argument(client):
    make_schedule(job="tests.call_api", arguments={"api_key": "hunter22"})
    client.force_login(make_user("view_schedule"))

    for guess in ("hunt", "hunx"):
        response = client.get(list_url(Schedule), {"arguments__api_key__startswith": guess})
        assert response.status_code == 400


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("model", "lookup"),
    [
        (Schedule, "overridden__arguments__password__gt"),
        (Schedule, "imported_from__command__startswith"),
        (Schedule, "job__regex"),
        (Schedule, "last_run_id__gt"),
        (Run, "checkpoint__icontains"),
        (Run, "concurrency_key__contains"),
        (Run, "text__output__contains"),
        (Attempt, "output__contains"),
        (Attempt, "traceback__contains"),
        (AuditEntry, "after__arguments__icontains"),
        (ApiToken, "digest__startswith"),
        (Calendar, "schedules__arguments__icontains"),
        (Node, "runs__arguments__icontains"),
        (User, "+__digest__startswith"),
        (User, "+__after__icontains"),
    ],
)
def test_lookups_that_no_page_offers_reach_no_query(admin_client, model, lookup):
    response = admin_client.get(list_url(model), {lookup: "1"})

    # The host's admin redirects if it does not know the field.
    assert response.status_code in ((400, 302) if model is User else (400,))


@pytest.mark.parametrize("model", MODELS)
def test_no_field_accepts_a_partial_match_or_a_comparison(request_of_admin, model):
    model_admin = admin.site.get_model_admin(model)
    lookups = [
        f"{field.name}__{suffix}"
        for field in model._meta.get_fields()
        for suffix in ("icontains", "gt", "regex", "0", "arguments__exact")
    ]
    lookups += [field.name for field in model._meta.fields if isinstance(field, JSONField)]

    assert [x for x in lookups if model_admin.lookup_allowed(x, "1", request_of_admin)] == []


def test_an_action_across_all_pages_refuses_the_lookup_too(admin_client):
    schedule = make_schedule(job="tests.call_api", arguments={"api_key": "hunter22"})
    data = {"action": "export_selected", "select_across": "1", "_selected_action": schedule.pk}

    response = admin_client.post(f"{list_url(Schedule)}?arguments__icontains=hunt", data)

    assert response.status_code == 400


def test_a_row_cannot_be_fetched_by_a_hidden_field(admin_client, admin_user):
    token, _secret = create_token(admin_user, "ci", actor="siti", via="cli")
    url = reverse("admin:distcron_apitoken_change", args=[token.digest])

    assert admin_client.get(url, {"_to_field": "digest"}).status_code == 400


@pytest.mark.tier("ci")
def test_every_link_to_a_filtered_or_sorted_list_works(admin_client):
    calendar = Calendar.objects.create(name="Holidays")
    make_schedule(queue="mail", timezone="UTC", state="paused", state_by="siti", owner="Ops")
    used = make_schedule(job="project.demo.invoice_close", calendar=calendar, tags="money")
    make_past_run(used, "failed", node=make_node())
    make_past_run(used, "lost")
    urls = set()
    for model in MODELS:
        page = admin_client.get(list_url(model), {"_facets": "1"}).text
        for path, query in re.findall(r'href="(/admin/distcron/\w+/)?\?([^"]+)"', page):
            names = tuple(re.findall(r"(\w+)=", query))
            urls.add(((path or list_url(model), names), html.unescape(query)))
    one_per_lookup = {f"{path}?{query}" for (path, _names), query in dict(sorted(urls)).items()}

    assert {url for url in one_per_lookup if admin_client.get(url).status_code != 200} == set()
    for lookup in ("state__in", "schedule__id__exact", "calendar__id__exact", "calendar__isnull"):
        assert any(f"{lookup}=" in url for url in one_per_lookup)


def test_a_subclass_can_offer_more(request_of_admin):
    class OwnRunAdmin(RunAdmin):
        list_filter = ("finished_at",)
        date_hierarchy = "due_at"
        linked_lookups = ("queue",)

    model_admin = OwnRunAdmin(Run, admin.site)

    for lookup in ("finished_at__gte", "finished_at__isnull", "due_at__month", "queue"):
        assert model_admin.lookup_allowed(lookup, "1", request_of_admin)


def test_the_popup_of_a_foreign_key_keeps_its_limit(request_of_admin, monkeypatch):
    # What ForeignKey(Schedule, limit_choices_to=...) in a host's model registers.
    limits = [{"priority__gt": 5}, lambda: {"owner__in": ["a", "b"]}]
    monkeypatch.setattr(Schedule._meta, "related_fkey_lookups", limits)
    model_admin = ScheduleAdmin(Schedule, admin.site)

    assert model_admin.lookup_allowed("priority__gt", "5", request_of_admin)
    assert model_admin.lookup_allowed("owner__in", "a,b", request_of_admin)
    assert not model_admin.lookup_allowed("priority__gt", "6", request_of_admin)


@pytest.mark.parametrize("model", [Run, Attempt, AuditEntry])
def test_columns_without_a_sort_link_do_not_sort(admin_client, model):
    every_column = ".".join(map(str, range(10)))

    changelist = admin_client.get(list_url(model), {"o": every_column}).context["cl"]

    assert set(changelist.queryset.query.order_by) <= {"-id", "-pk"}
