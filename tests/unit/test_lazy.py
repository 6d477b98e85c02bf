"""Stand-ins behave like what they stand for, and name the same things as the typed imports."""

from __future__ import annotations

import ast
import json
import pkgutil
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest import mock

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
USERS = sorted(path for path in PACKAGE.rglob("*.py") if b"= deferred(" in path.read_bytes())


def _typed_imports(path: Path) -> dict[str, str]:
    """Return the dotted path of each name that is imported under ``if TYPE_CHECKING:``."""
    return {
        alias.asname or alias.name: ".".join(filter(None, [vars(node).get("module"), alias.name]))
        for block in ast.parse(path.read_text()).body
        if isinstance(block, ast.If)
        for node in block.body
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    }


@pytest.mark.tier("ci")
def test_type_checkers_see_what_is_imported_on_first_use() -> None:
    for path in USERS:
        parts = path.relative_to(PACKAGE.parent).with_suffix("").parts
        module = import_module(".".join(parts).removesuffix(".__init__"))
        typed = _typed_imports(path)
        names = [name for name, each in vars(module).items() if isinstance(each, lazy.Deferred)]
        for name in names:
            expected = pkgutil.resolve_name(typed[name])
            assert lazy.resolve(getattr(module, name)) is expected, f"{path}: {name}"


def test_a_stand_in_follows_a_patch_and_its_removal() -> None:
    dumps = lazy.deferred("json:dumps")
    with mock.patch("json.dumps", return_value="patched"):
        assert dumps(1) == "patched"
    assert dumps(1) == "1"


def test_patching_through_a_stand_in_patches_the_module() -> None:
    original = json.dumps
    with mock.patch.object(lazy.deferred("json"), "dumps") as patched:
        assert json.dumps is patched
    assert json.dumps is original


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
