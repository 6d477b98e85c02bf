"""distcron on admin sites other than the default one, whole or in part."""

import copy
import inspect
import re
import types

import pytest
from django.contrib import admin
from django.contrib.admin.sites import all_sites
from django.contrib.auth.views import LoginView
from django.http import HttpResponseNotFound
from django.test import Client
from django.urls import include, path, re_path
from django.utils.functional import classproperty

from distcron_app import admin as cron_admin
from distcron_app import urls
from distcron_app.checks.doctor.runner import check_admin
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import Attempt, Calendar, Dashboard, Run, Schedule
from distcron_app.operations.tokens import create_token
from tests.factories import make_node, make_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

MODELS = [model for model in admin.site._registry if model._meta.app_label == "distcron"]
DASHBOARD = path("cron/", include("distcron_app.urls"))


class ClosedSite(admin.AdminSite):
    def has_permission(self, request):
        return False


def site(name, models=MODELS, kind=admin.AdminSite):
    """Return the URL pattern of a site with these models."""
    created = kind(name=name)
    # Otherwise the system checks of other tests would include it.
    all_sites.discard(created)
    cron_admin.register(created)
    created.unregister([model for model in MODELS if model not in models])
    return path(f"{name}/", created.urls)


@pytest.fixture
def mount(settings):
    def use(*patterns):
        module = types.ModuleType("urls")
        module.urlpatterns = list(patterns)
        settings.ROOT_URLCONF = module

    return use


@pytest.fixture
def schedule():
    schedule = make_schedule(calendar=Calendar.objects.create(name="Holidays"))
    run = make_run(schedule, "failed", node=make_node())
    Attempt.objects.create(run=run, number=1, fencing_token=1, ended_at=run.due_at)
    create_token(make_user(), "test", actor="ops", via="cli")
    return schedule


def links(page):
    assert page.status_code == 200
    found = re.findall(r'(?:href|formaction)="([^"]*)"', page.text)
    return {link for link in found if not link.startswith(("/static/", "#"))}


def test_register_keeps_the_projects_class_and_can_be_repeated():
    class Custom(cron_admin.ScheduleAdmin):
        pass

    ops = admin.AdminSite(name="ops")
    all_sites.discard(ops)
    ops.register(Schedule, Custom)
    cron_admin.register(ops)
    cron_admin.register(ops)
    assert type(ops.get_model_admin(Schedule)) is Custom
    assert set(ops._registry) == set(MODELS)
    assert ops.check(None) == []


@pytest.mark.parametrize("form", [dict, classproperty(lambda cls: dict)])
def test_the_form_of_a_subclass_is_still_checked(form):
    custom = type("Custom", (cron_admin.ScheduleAdmin,), {"form": form})
    assert [error.id for error in custom(Schedule, admin.site).check()] == ["admin.E016"]


def test_checking_an_admin_leaves_its_form_in_place():
    schedules = cron_admin.ScheduleAdmin(Schedule, admin.site)
    assert schedules.check() == []
    assert schedules.form is ScheduleForm


@pytest.mark.tier("ci")
@pytest.mark.parametrize("model", MODELS[::-1])
def test_a_site_with_one_model_has_no_broken_link(mount, admin_client, schedule, model):
    mount(site("ops", [model]))
    pages = [f"/ops/distcron/{model._meta.model_name}/"]
    if model is not Dashboard:
        pages.append(f"{pages[0]}{model.objects.first().pk}/change/")
    for link in {link for page in pages for link in links(admin_client.get(page))}:
        assert link
        if link.startswith("/ops/"):
            assert admin_client.get(link).status_code in (200, 302), link


def test_run_now_without_a_page_for_runs(mount, admin_client, schedule):
    mount(site("ops", [Schedule]))
    sent = {"ids": schedule.pk, "idempotency_key": "a-key-of-it", "confirm": "yes"}
    page = admin_client.post("/ops/distcron/schedule/act/run/", sent, follow=True)
    assert f": run {Run.objects.latest('pk').pk} is queued" in page.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize("models", [MODELS, []])
def test_the_dashboard_stays_within_its_site(mount, admin_client, schedule, models):
    mount(site("admin", models), site("ops"), site("other"))
    for page in ("dashboard/", f"dashboard/schedules/{schedule.pk}/", "schedule/"):
        found = links(admin_client.get(f"/ops/distcron/{page}"))
        assert not {link for link in found if link.startswith(("/admin/", "/other/"))}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "default",
    [(), (site("admin", []),), (site("admin", kind=ClosedSite),), (site("admin", [Run]),)],
)
def test_the_dashboard_links_to_a_site_that_has_the_form(mount, admin_client, schedule, default):
    mount(*default, site("ops"), site("other", []), DASHBOARD)
    found = links(admin_client.get(f"/cron/schedules/{schedule.pk}/"))
    assert f"/ops/distcron/schedule/{schedule.pk}/change/" in {x.split("?")[0] for x in found}


def test_pages_have_urls_if_only_a_second_site_has_the_dashboard(mount, schedule):
    mount(site("admin", []), site("ops"))
    assert schedule.get_absolute_url() == f"/ops/distcron/dashboard/schedules/{schedule.pk}/"


def test_doctor_warns_if_no_mounted_site_has_distcron(mount):
    mount(site("admin", []), DASHBOARD)
    assert [finding.code for finding in check_admin()] == ["admin.registered"]
    mount(site("admin", []), site("ops", [Run]))
    assert not list(check_admin())


def not_found(request, *args, **kwargs):
    return HttpResponseNotFound()


@pytest.mark.parametrize(
    "catch_all",
    [
        re_path(r"^((?:[\w\-]+/)*)$", not_found),
        path("<path:rest>", not_found),
        path("<slug:section>/<slug:page>/", not_found),
    ],
)
@pytest.mark.parametrize(
    ("patterns", "login"),
    [
        ([site("admin", []), site("ops")], "/ops/login/"),
        ([site("ops"), path("accounts/login/", LoginView.as_view())], "/accounts/login/"),
        ([path("in/", LoginView.as_view(), name="login")], "/in/"),
    ],
)
def test_a_catch_all_route_is_not_a_login_page(mount, settings, catch_all, patterns, login):
    settings.LOGIN_URL = "/accounts/login/"
    mount(*patterns, DASHBOARD, catch_all)
    assert Client().get("/cron/").headers["Location"] == f"{login}?next=/cron/"


@pytest.mark.tier("ci")
def test_url_patterns_can_be_copied_and_their_views_inspected(mount, admin_client):
    copied = copy.deepcopy(urls.urlpatterns)
    for pattern in copied:
        view = pattern.callback
        assert inspect.getsourcefile(view).endswith(".py")
        assert inspect.getsource(view)
        assert inspect.signature(view).parameters
        assert not inspect.iscoroutinefunction(view)
        assert copy.copy(view) is view
    mount(path("copy/", include((copied, "distcron"))))
    assert admin_client.get("/copy/").status_code == 200
