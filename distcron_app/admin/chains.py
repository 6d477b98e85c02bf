"""The inline for chained schedules."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from django import forms
from django.contrib import admin
from django.core.exceptions import ValidationError
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.admin import base, display
from distcron_app.admin.permissions import permission_test, visible_rows
from distcron_app.errors import ChainCycle
from distcron_app.lazy import deferred
from distcron_app.models import ChainGraph, ChainLink, Schedule

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractUser
    from django.utils.safestring import SafeString

    from distcron_app import operations

    _LinkForm = forms.ModelForm[ChainLink]
    _LinkFormSet = forms.BaseInlineFormSet[ChainLink, Schedule, forms.ModelForm[ChainLink]]
    _Inline = admin.TabularInline[ChainLink, Schedule]
else:
    operations = deferred("distcron_app.operations")
    _LinkForm = forms.ModelForm
    _LinkFormSet = forms.BaseInlineFormSet
    _Inline = base.TabularInline


# Limits the suggestions only; any key can be entered.
_MAX_SUGGESTIONS = 100


class KeyInput(forms.TextInput):
    """A text input that suggests the keys of schedules."""

    template_name = "admin/distcron/widgets/key.html"
    choices: Any  # set by ModelChoiceField

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        context = super().get_context(name, value, {**(attrs or {}), "list": f"{name}-keys"})
        keys = self.choices.queryset.order_by("key").values_list("key", flat=True)[
            :_MAX_SUGGESTIONS
        ]
        return {**context, "keys": list(keys)}


class LinkForm(_LinkForm):
    """A chain link: the triggering outcome, and the key of the schedule to trigger."""

    # Set by the inline on the class that it builds for each request.
    user: AbstractUser | None = None
    may_run: Callable[[Schedule], bool] | None = None
    visible_schedules: QuerySet[Schedule] = Schedule.objects.all()

    follower = forms.ModelChoiceField(
        queryset=Schedule.objects.order_by("key"),
        to_field_name="key",
        label=gettext_lazy("Schedule to trigger"),
        widget=KeyInput(attrs={"size": 40, "autocomplete": "off"}),
        error_messages={"invalid_choice": gettext_lazy("No schedule has the key “%(value)s”.")},
    )

    class Meta:
        model = ChainLink
        fields = ["event", "follower"]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if isinstance(field := self.fields.get("follower"), forms.ModelChoiceField):
            offered: Any = field.queryset
            field.queryset = self.visible_schedules.filter(pk__in=offered.values("pk"))
        if self.instance.pk:
            self.initial["follower"] = self.instance.follower

    def clean_follower(self) -> Schedule:
        """Require the permission to run the triggered schedule."""
        schedule: Schedule = self.cleaned_data["follower"]
        required = (operations.RUN_SCHEDULE, operations.job_permission(schedule.job))
        for permission in filter(None, required):
            if self.has_changed() and self.user and not self.user.has_perm(permission):
                message = _("You need the permission %(permission)s to trigger “%(key)s”.")
                raise ValidationError(message % {"key": schedule.key, "permission": permission})
        if self.has_changed() and self.may_run and not self.may_run(schedule):
            raise ValidationError(_("You do not have permission to run “%s”.") % schedule.key)
        self._refuse_cycle(schedule)
        return schedule

    def _refuse_cycle(self, follower: Schedule) -> None:
        """Check before the model does, because its message would name hidden schedules."""
        link = copy.copy(self.instance)
        link.follower = follower
        try:
            link.check_cycle()
        except ChainCycle as error:
            named = self.visible_schedules.filter(key__in=error.keys)
            visible = set(named.values_list("key", flat=True))
            keys = [key if key in visible else "…" for key in error.keys]
            raise ValidationError(str(ChainCycle(keys))) from error


class LinkFormSet(base.LabelledFormSet, _LinkFormSet):
    """Locks the chain graph, so that no link changes between validation and saving."""

    def __init__(self, *args: Any, **options: Any) -> None:
        """Leave out links to hidden schedules. Saving does not touch them."""
        super().__init__(*args, **options)
        links: Any = self.queryset
        visible = getattr(self.form, "visible_schedules", Schedule.objects.all())
        self.queryset = _with_visible(links, "follower", visible)

    def full_clean(self) -> None:
        if self.is_bound and any(form.has_changed() for form in self.forms):
            ChainGraph.lock()
        super().full_clean()


class LinkInline(_Inline):
    """The schedules that this one triggers, editable with the schedule's permissions."""

    model = ChainLink
    fk_name = "schedule"
    form = LinkForm
    formset = LinkFormSet
    extra = 1  # so that one can be added without JavaScript
    verbose_name = gettext_lazy("schedule")  # for "Add another schedule"
    verbose_name_plural = gettext_lazy("Chained schedules")

    def get_formset(self, request: HttpRequest, obj: Schedule | None = None, **options: Any) -> Any:
        # Django creates the inline for each request.
        self.classes = () if obj and obj.links.exists() else ("collapse",)
        formset = super().get_formset(request, obj, **options)
        form = cast("type[LinkForm]", formset.form)
        # Django builds this class for each request.
        form.user = cast("AbstractUser", request.user)
        form.visible_schedules = visible_rows(self.admin_site, request, self.parent_model)
        if self.admin_site.is_registered(self.parent_model):
            parent = self.admin_site.get_model_admin(self.parent_model)
            if hasattr(parent, "has_run_permission"):
                form.may_run = staticmethod(permission_test(parent, request, "run"))
        return formset

    def has_view_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return request.user.has_perm("distcron.view_schedule") or self._may_edit(request, obj)

    def has_add_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return self._may_edit(request, obj)

    def has_change_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return self._may_edit(request, obj)

    def has_delete_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return self._may_edit(request, obj)

    def _may_edit(self, request: HttpRequest, obj: Schedule | None) -> bool:
        if obj is not None and obj.is_in_code:
            return False
        verb = "add" if obj is None else "change"
        return request.user.has_perm(f"distcron.{verb}_schedule")


def incoming_links(schedule: Schedule, visible: QuerySet[Schedule]) -> QuerySet[ChainLink]:
    """Return the links from ``visible`` schedules to this one."""
    links = ChainLink.objects.filter(follower=schedule).select_related("schedule")
    return _with_visible(links, "schedule", visible)


def started_by_text(links: QuerySet[ChainLink], site: str) -> SafeString | str:
    """Render the schedules at which these links start."""
    if not links:
        return "–"
    rows = (
        (display.link(each.schedule, each.schedule.key, site=site), each.get_event_display())
        for each in links
    )
    items = format_html_join("", "<li>" + _("{} when a run {}") + "</li>", rows)
    return format_html('<ul class="distcron-runs">{}</ul>', items)


def _with_visible(
    links: QuerySet[ChainLink], end: str, visible: QuerySet[Schedule]
) -> QuerySet[ChainLink]:
    # Not a subquery, in which a project's raw SQL would no longer find the table by its name.
    ids = list(visible.filter(pk__in=links.values(end)).values_list("pk", flat=True))
    return links.filter(**{f"{end}__in": ids})
