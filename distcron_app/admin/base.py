"""The admin's base classes, which come from django-unfold if it is installed.

django-unfold styles only subclasses of its own classes; with Django's, text inputs are invisible.
Other themes work with Django's classes.
"""

import copy
import functools
import inspect
import re
from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING, Any

from django import forms
from django.apps import apps
from django.conf import settings
from django.contrib import admin
from django.core.exceptions import TooManyFieldsSent
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.urls import URLPattern
from django.utils.functional import classproperty

from distcron_app.admin.lookups import OfferedLookupsMixin
from distcron_app.admin.permissions import AnyAdmin
from distcron_app.admin.tenants import PublicSchemaMixin
from distcron_app.jobs.task_calls import reader, shown_to
from distcron_app.models.relations import related_rows
from distcron_app.views.routing import decorated
lazy from distcron_app.operations.actor import Authorship
lazy from distcron_app.queries.scheduling import related_rows as descriptions
lazy from distcron_app.views import database_busy, pending_migration

if TYPE_CHECKING:
    _FormSet = forms.BaseInlineFormSet[Any, Any, Any]
else:
    _FormSet = forms.BaseInlineFormSet


# The fewest inputs that a formset row posts: two values, its id and its parent's id.
# LabelledFormSet uses this to tell how many rows a POST can contain.
_INPUTS_PER_ROW = 4

_options: Any = import_module(
    "unfold.admin" if apps.is_installed("unfold") else "django.contrib.admin"
)
_NO_VALIDATION = re.compile(rb'(<form\s[^<>]*\bid="\w+_form"[^<>]*)\snovalidate\b')


class _LazyFormMixin(AnyAdmin):
    def check(self, **kwargs: Any) -> Any:
        """Do not import distcron's own form, of which Django checks only the base class."""
        checked, form = copy.copy(self), inspect.getattr_static(self, "form")
        if isinstance(form, classproperty) and form.fget.__module__.startswith("distcron_app."):
            checked.form = forms.ModelForm
        return super(_LazyFormMixin, checked).check(**kwargs)


class _CommonMixin(_LazyFormMixin):
    """What all of distcron's admin classes share."""

    # An en dash, as in the custom columns, instead of Django's hyphen.
    empty_value_display = "–"
    view_on_site = False

    @property
    def urls(self) -> list[Any]:
        return [
            decorated(each, _protected) if isinstance(each, URLPattern) else each
            for each in super().urls
        ]

    def render_change_form(
        self, request: HttpRequest, context: Any, *args: Any, **options: Any
    ) -> HttpResponse:
        """Make the browser reject a half-typed date, time or number instead of posting a blank."""
        script: Any = forms.Script("distcron_app/admin/incomplete.js", type="module")
        context["media"] += forms.Media(js=[script])
        response = super().render_change_form(request, context, *args, **options)
        if isinstance(response, TemplateResponse):
            response.add_post_render_callback(_enable_validation)
        return response


def _enable_validation(response: HttpResponse) -> None:
    # Remove the form's novalidate attribute, so that browsers without JavaScript validate too. The
    # HTML is edited because Django's template has no block around the attribute.
    response.content = _NO_VALIDATION.sub(rb"\1 data-distcron-validated", response.content, 1)


def _protected(view: Callable[..., Any]) -> Callable[..., Any]:
    """Show the data of tasks' calls only to users who may see it.

    Also answer 503 instead of 500 until ``migrate`` has run, or if SQLite stays locked.
    """

    @functools.wraps(view)
    def wrapper(request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        def call() -> Any:
            return pending_migration.call_admin_view(lambda: view(request, *args, **kwargs))

        with shown_to(request):
            response = database_busy.call_admin_view(request, call)
        if isinstance(response, TemplateResponse) and not response.is_rendered:
            # The admin reads the fields in its templates, which Django renders after the view.
            reader.set(request)
            response.add_post_render_callback(_forget_reader)
        return response

    return wrapper


def _forget_reader(_response: HttpResponse) -> None:
    reader.set(None)


if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
    TabularInline = admin.TabularInline[Any, Any]
else:

    class TabularInline(_LazyFormMixin, _options.TabularInline):
        pass

    class ModelAdmin(PublicSchemaMixin, _CommonMixin, OfferedLookupsMixin, _options.ModelAdmin):
        class Media:
            css = {"all": ["distcron_app/admin/admin.css"]}


class LabelledFormSet(_FormSet):
    """An inline formset whose inputs carry their own labels.

    Django relies on the table header, which does not serve screen readers or narrow screens.
    """

    def total_form_count(self) -> int:
        """Return the number of forms, but reject a POST that claims more than it could contain.

        Otherwise a forged TOTAL_FORMS value would make Django build up to 2,000 forms.
        """
        count, limit = super().total_form_count(), settings.DATA_UPLOAD_MAX_NUMBER_FIELDS
        if self.is_bound and limit is not None and count * _INPUTS_PER_ROW > limit:
            raise TooManyFieldsSent("The rows exceed settings.DATA_UPLOAD_MAX_NUMBER_FIELDS.")
        return count

    def add_fields(self, form: Any, index: int | None) -> None:
        super().add_fields(form, index)
        for field in form.fields.values():
            if not field.widget.is_hidden:
                field.widget.attrs |= {"aria-label": field.label, "placeholder": field.label}


def page_context(
    model_admin: admin.ModelAdmin[Any], request: HttpRequest, title: object
) -> dict[str, Any]:
    """Return the context of a page that is neither a list nor a form, for its layout."""
    request.current_app = model_admin.admin_site.name
    own = {"title": title, "opts": model_admin.opts}
    return model_admin.admin_site.each_context(request) | own


def authorship(request: HttpRequest) -> Authorship:
    """Return the arguments that name the request's user to an operation."""
    user: Any = request.user
    return {"actor": user.get_username(), "user": user, "via": "admin"}


class ProtectionMixin(AnyAdmin):
    """Lists the project's rows that block a deletion through a ``DO_NOTHING`` foreign key.

    Django's confirmation page ignores such keys, but the database's constraint would refuse the
    deletion.
    """

    def get_deleted_objects(self, objs: Any, request: HttpRequest) -> Any:
        *found, protected = super().get_deleted_objects(objs, request)
        related = related_rows(self.model, [each.pk for each in objs]).values()
        rows = {row for each in related for row in each.protecting}
        return *found, protected or descriptions.describe_rows(rows)
