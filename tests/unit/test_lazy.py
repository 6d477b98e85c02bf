"""What is imported on first use behaves like what it stands for."""

import ast
from pathlib import Path
from typing import Any

import pytest
from django.contrib import admin
from django.contrib.admindocs.views import extract_views_from_urlpatterns
from django.urls import URLPattern, get_resolver, resolve, reverse

import distcron_app
from distcron_app import schedules, urls
from distcron_app.admin import ScheduleAdmin
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import Schedule
from distcron_app.queries.scheduling import cron_preview
from distcron_app.runtime import lazy
from distcron_app.views import probes
from distcron_app.views.api.runs import RunList

PACKAGE = Path(distcron_app.__file__).parent


def _has_fields(node):
    if not isinstance(node, ast.ClassDef):
        return False
    header = " ".join(map(ast.unparse, [*node.decorator_list, *node.bases]))
    return any(kind in header for kind in ("dataclass", "NamedTuple", "TypedDict"))


@pytest.mark.tier("ci")
def test_no_field_completes_a_lazy_import():
    """Such classes evaluate their annotations when they are defined. A ``type`` alias waits."""
    for path in PACKAGE.rglob("*.py"):
        source = path.read_bytes()
        if b"\nlazy " not in source:
            continue
        statements = ast.parse(source).body
        imports = [node for node in statements if getattr(node, "is_lazy", False)]
        names = {alias.asname or alias.name for node in imports for alias in node.names}
        for owner in filter(_has_fields, statements):
            for field in owner.body:
                if isinstance(field, ast.AnnAssign):
                    used = {getattr(node, "id", None) for node in ast.walk(field.annotation)}
                    assert not used & names, f"{path}:{field.lineno}"


def test_an_admin_subclass_can_extend_the_form() -> None:
    class Form(ScheduleAdmin.form):  # type: ignore[name-defined,misc]
        pass

    assert Form.__bases__ == (ScheduleForm,)
    assert admin.site.get_model_admin(Schedule).form is ScheduleForm


def test_a_match_has_the_real_view() -> None:
    assert resolve(reverse("distcron:live")).func is probes.live
    view: Any = resolve(reverse("distcron:api_runs")).func
    assert (view.view_class, view.csrf_exempt, view.login_required) == (RunList, True, False)
    assert "default" in view._non_atomic_requests


def test_every_route_names_its_view_as_django_would() -> None:
    for route in urls.urlpatterns:
        plain = URLPattern(route.pattern, lazy.resolve(route.callback))
        assert route.lookup_str == plain.lookup_str


def test_admindocs_finds_the_views() -> None:
    views = extract_views_from_urlpatterns(get_resolver().url_patterns)
    assert RunList in {getattr(view, "view_class", None) for view, *_ in views}


def test_schedules_exports_the_real_preview() -> None:
    assert (schedules.preview, schedules.Preview) == (cron_preview.preview, cron_preview.Preview)
    assert set(schedules.__all__) <= set(dir(schedules))
    assert not hasattr(schedules, "missing")
