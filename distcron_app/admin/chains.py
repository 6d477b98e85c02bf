"""Chain links in the admin: the inline for outgoing ones, and the checks of incoming ones."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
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
from distcron_app.models import ChainGraph, ChainLink, Schedule, find_path

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractUser
    from django.utils.safestring import SafeString

    from distcron_app import operations
    from distcron_app.forms import chains as picker
    from distcron_app.transfer import code_links

    _ScheduleField = forms.ModelChoiceField[Schedule]
    _LinkForm = forms.ModelForm[ChainLink]
    _LinkFormSet = forms.BaseInlineFormSet[ChainLink, Schedule, forms.ModelForm[ChainLink]]
    _Inline = admin.TabularInline[ChainLink, Schedule]
else:
    operations = deferred("distcron_app.operations")
    picker = deferred("distcron_app.forms.chains")
    code_links = deferred("distcron_app.transfer.code_links")
    _ScheduleField = forms.ModelChoiceField
    _LinkForm = forms.ModelForm
    _LinkFormSet = forms.BaseInlineFormSet
    _Inline = base.TabularInline


class KeyInput(forms.TextInput):
    """A text input that suggests the keys of schedules, each with its name."""

    template_name = "admin/distcron/widgets/key.html"
    choices: Any  # set by ModelChoiceField
    note = ""

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        context = super().get_context(name, value, {**(attrs or {}), "list": f"{name}-keys"})
        rows = self.choices.queryset.order_by("key").values_list("key", "name")
        return {**context, "schedules": list(rows[: picker.MAX_SUGGESTIONS]), "note": self.note}


class ScheduleField(_ScheduleField):
    """A schedule, entered by its key or its name."""

    def to_python(self, value: Any) -> Schedule | None:
        if not value or not isinstance(value, str) or self.queryset is None:
            return super().to_python(value)
        return picker.find_schedule(value, self.queryset)


class LinkForm(_LinkForm):
    """A chain link: the triggering outcome, and the schedule to trigger."""

    # Set by the inline on the class that it builds for each request.
    user: AbstractUser | None = None
    may_run: Callable[[Schedule], bool] | None = None
    visible_schedules: QuerySet[Schedule] = Schedule.objects.all()

    follower = ScheduleField(
        queryset=Schedule.objects.order_by("key"),
        to_field_name="key",
        label=gettext_lazy("Then start"),
        widget=KeyInput(attrs={"size": 40, "autocomplete": "off"}),
    )

    class Meta:
        model = ChainLink
        fields = ["event", "follower"]
        labels = {"event": gettext_lazy("When this schedule")}

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if isinstance(field := self.fields.get("follower"), forms.ModelChoiceField):
            offered: Any = field.queryset
            field.queryset = self.visible_schedules.filter(pk__in=offered.values("pk"))
        # Why the link cannot be changed here, or "".
        self.code_note = ""
        if self.instance.pk:
            self.initial["follower"] = self.instance.follower
            self.code_note = _code_note(self.instance)
        if field is not None and isinstance(field.widget, KeyInput):
            field.widget.note = self.code_note

    def clean_follower(self) -> Schedule:
        """Require the permission to run the triggered schedule."""
        schedule: Schedule = self.cleaned_data["follower"]
        if self.has_changed():
            self._require_run_permission(schedule)
        self._refuse_cycle(schedule)
        return schedule

    def _require_run_permission(self, schedule: Schedule) -> None:
        required = (operations.RUN_SCHEDULE, operations.job_permission(schedule.job))
        for permission in filter(None, required):
            if self.user and not self.user.has_perm(permission):
                message = _("You need the permission %(permission)s to trigger “%(key)s”.")
                raise ValidationError(message % {"key": schedule.key, "permission": permission})
        if self.may_run and not self.may_run(schedule):
            raise ValidationError(_("You do not have permission to run “%s”.") % schedule.key)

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

    # Set by the inline on the class that it builds for each request.
    request: Any = None

    def __init__(self, *args: Any, **options: Any) -> None:
        """Leave out links to hidden schedules. Saving does not touch them."""
        super().__init__(*args, **options)
        links: Any = self.queryset
        visible = getattr(self.form, "visible_schedules", Schedule.objects.all())
        self.queryset = _with_visible(links, "follower", visible)
        if self.request is not None:
            # For check_incoming(), because one save can change the links in both directions.
            self.request.distcron_links = self

    def full_clean(self) -> None:
        if self.is_bound and any(form.has_changed() for form in self.forms):
            ChainGraph.lock()
        super().full_clean()

    def clean(self) -> None:
        """Refuse to change or delete a link that code requires."""
        super().clean()
        for form in self.initial_forms:
            if (note := getattr(form, "code_note", "")) and form.has_changed():
                raise ValidationError(note, code="defined_in_code")

    def replaced_ids(self) -> list[int]:
        """Return the ids of the stored links that saving would change or delete."""
        return [form.instance.pk for form in self.initial_forms if form.has_changed()]

    def new_follower_ids(self) -> list[int]:
        """Return the schedules to which saving would add a link."""
        if not self.is_valid():
            return []
        saved = [form for form in self.forms if form.has_changed()]
        return [form.instance.follower_id for form in saved if form not in self.deleted_forms]


class LinkInline(_Inline):
    """The schedules that this one triggers, editable with the schedule's permissions."""

    model = ChainLink
    fk_name = "schedule"
    form = LinkForm
    formset = LinkFormSet
    extra = 1  # so that one can be added without JavaScript
    verbose_name = gettext_lazy("schedule")  # for "Add another schedule"
    verbose_name_plural = gettext_lazy("Chained schedules that run after this one")

    def get_formset(self, request: HttpRequest, obj: Schedule | None = None, **options: Any) -> Any:
        # Django creates the inline for each request.
        self.classes = () if obj and obj.links.exists() else ("collapse",)
        formset = super().get_formset(request, obj, **options)
        form = cast("type[LinkForm]", formset.form)
        # Django builds this class for each request.
        cast("type[LinkFormSet]", formset).request = request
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


def check_incoming(
    model_admin: admin.ModelAdmin[Schedule],
    request: HttpRequest,
    schedule: Schedule,
    edit: picker.LinkEdit,
) -> None:
    """Raise ValidationError if the user may not make these changes to "Runs after".

    The rules are those of the parents' inlines. The chain graph stays locked until the commit.
    """
    parent_ids = {link.schedule_id for link in (*edit.added, *edit.removed)}
    if not parent_ids:
        return
    visible = model_admin.get_queryset(request)
    for parent in visible.filter(pk__in=parent_ids):
        if not model_admin.has_change_permission(request, parent):
            raise ValidationError(_("You need permission to change “%s” and its links.") % parent)
    if edit.added:
        may_run = permission_test(model_admin, request, "run")
        has_permission = request.user.has_perm(operations.RUN_SCHEDULE)
        if not (has_permission and may_run(schedule if schedule.pk else None)):
            raise ValidationError(_("You need permission to run this schedule to chain it."))
    ChainGraph.lock()
    _refuse_cycles(schedule, edit.added, getattr(request, "distcron_links", None), visible)


def _refuse_cycles(
    schedule: Schedule,
    added: Sequence[ChainLink],
    formset: LinkFormSet | None,
    visible: QuerySet[Schedule],
) -> None:
    """Judge the graph as it will be after the inline is saved too, so a chain can be reversed."""
    own_id = schedule.pk or 0
    others = ChainLink.objects.exclude(pk__in=formset.replaced_ids() if formset else ())
    edges = list(others.order_by().values_list("schedule_id", "follower_id"))
    edges += [(own_id, pk) for pk in (formset.new_follower_ids() if formset else ())]
    for link in added:
        if path := find_path(edges, own_id, link.schedule_id):
            keys = dict(visible.filter(pk__in=path).values_list("pk", "key"))
            keys.setdefault(own_id, _("this schedule"))
            raise ValidationError(str(ChainCycle([keys.get(pk, "…") for pk in (*path, own_id)])))


def renamed_parent_warning(schedule: Schedule) -> str:
    """Return a warning if an ``after()`` still has the key that the schedule had before."""
    link = schedule.links.filter(made_by_code=True).select_related("follower").first()
    if link is None or not link.follower.is_in_code:
        return ""
    message = _("Change the key in after() too, in %s. Otherwise the next sync removes that link.")
    return message % link.follower.defined_in


def _code_note(link: ChainLink) -> str:
    if not code_links.is_required_by_code(link):
        return ""
    message = _("The link to “%(name)s” is defined in code, in %(place)s. Change it there.")
    return message % {"name": link.follower, "place": link.follower.defined_in}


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
