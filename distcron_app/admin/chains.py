"""Chain links in the admin.

A schedule's outgoing links (to its followers) are edited in an inline. Its incoming links (from its
parents) are edited in the "Runs after" field, whose changes this module checks.
"""

import copy
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, cast

from django import forms
from django.contrib import admin
from django.core.exceptions import ValidationError
from django.db.models import QuerySet
from django.forms.formsets import DELETION_FIELD_NAME
from django.http import HttpRequest
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.admin import base, display
from distcron_app.admin.permissions import permission_test, visible_rows
from distcron_app.errors import ChainCycle
from distcron_app.models import ChainGraph, ChainLink, Schedule
lazy from distcron_app.forms import chains as picker
lazy from distcron_app.operations import link_plans
lazy from distcron_app.operations.link_plans import Link, LinkRequest

if TYPE_CHECKING:
    _ScheduleField = forms.ModelChoiceField[Schedule]
    _LinkForm = forms.ModelForm[ChainLink]
else:
    _ScheduleField = forms.ModelChoiceField
    _LinkForm = forms.ModelForm

# A placeholder for the key of a new schedule until it is saved.
_UNSAVED = ""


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

    # LinkInline.get_formset() sets these attributes on the form class that it builds for each
    # request.
    user: Any = None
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
        if self.instance.pk:
            self.initial["follower"] = self.instance.follower


class LinkFormSet(base.LabelledFormSet):
    """The formset that validates a schedule's links to its followers.

    ``ScheduleAdmin`` saves these links together with those of the "Runs after" field.
    """

    # LinkInline.get_formset() sets this on the formset class that it builds for each request.
    request: Any = None
    # The links to this schedule that the "Runs after" field removes in the same save. The cycle
    # check leaves them out. A user can then replace "A starts B" with "B starts A" in one step.
    cleared: Sequence[ChainLink] = ()

    def __init__(self, *args: Any, **options: Any) -> None:
        """Omit links to schedules that the user cannot see, so that saving leaves them as is."""
        super().__init__(*args, **options)
        links: Any = self.queryset
        self._visible = getattr(self.form, "visible_schedules", Schedule.objects.all())
        self.queryset = _with_visible(links, "follower", self._visible)
        # Links are identified by the keys of their schedules. Remember the stored key now, because
        # validation overwrites the instance's key with the submitted one.
        self._key = _stored_key(self.instance)
        # A project's own inline may list the links to this schedule instead of those from it.
        self._is_incoming = self.fk.name == "follower"
        if self.request is not None and not self._is_incoming:
            # Make the formset available to check_incoming(). One save can change the links in both
            # directions, so they must be checked together.
            self.request.distcron_links = self

    def add_fields(self, form: Any, index: int | None) -> None:
        super().add_fields(form, index)
        form.stored = copy.copy(form.instance) if form.instance.pk else None
        form.instance.is_planned = not self._is_incoming
        field = form.fields.get("follower")
        if field is not None and isinstance(field.widget, KeyInput):
            field.widget.note = self._code_note(form)

    def full_clean(self) -> None:
        """Check the links here, because a subclass's ``clean()`` need not call ``super()``."""
        super().full_clean()
        try:
            if self.is_bound and not self.non_form_errors():
                self._check_links()
        except ValidationError as error:
            self.non_form_errors().extend(error.error_list)

    @property
    def saves_itself(self) -> bool:
        """Return whether Django must save this formset, because a project has customized it.

        That is so if a subclass overrides a method that saves or deletes, or if the inline lists
        the links to this schedule. Otherwise ``ScheduleAdmin`` saves the links, together with those
        of the "Runs after" field.
        """
        hooks = [
            name for name in dir(forms.BaseInlineFormSet) if name.startswith(("save", "delete_"))
        ]
        has_hook = any(getattr(type(self), name) != getattr(LinkFormSet, name) for name in hooks)
        return has_hook or self.form.save is not LinkForm.save or self._is_incoming

    def _check_links(self) -> None:
        for form in self.initial_forms:
            if form.has_changed() and (note := self._code_note(form)):
                raise ValidationError(note, code="defined_in_code")
        added, removed = self.changes(self._key)
        edit = picker.LinkEdit(removed=self.cleared)
        user = self.request and self.request.user
        request = link_request(self._key, edit, self)
        for link, error in _refusals(self._key, request, user, self._visible):
            if link in added:
                _add_error(added[link], error)
            elif link in removed:
                raise ValidationError(error)
        may_run = getattr(self.form, "may_run", None)
        for link, form in added.items():
            if may_run and not form.errors and not may_run(form.instance.follower):
                _add_error(form, _("You do not have permission to run “%s”.") % link.follower)

    def changes(self, key: str) -> tuple[dict[Link, Any], set[Link]]:
        """Return the links to add (each mapped to its form) and the links to remove.

        ``key`` is the key of the schedule that is being edited.
        """
        added, removed = {}, set()
        as_link, end = (_incoming, "schedule") if self._is_incoming else (_outgoing, "follower")
        for form in filter(lambda each: each.has_changed(), self.forms):
            is_deleted = self.can_delete and form.cleaned_data.get(DELETION_FIELD_NAME)
            if stored := cast("Any", form).stored:
                removed.add(as_link(key, stored))
            if not (is_deleted or form.errors) and hasattr(form.instance, end):
                added[as_link(key, form.instance)] = form
        return added, removed

    def load_ids(self) -> None:
        """Set the primary keys of the formset's ``new_objects``, for a subclass that reads them.

        ``ScheduleAdmin`` stores the links without saving these instances, so they have no ids yet.
        """
        stored = self.instance.links.all() if self.new_objects else ()
        ids = {(link.event, link.follower_id): link.pk for link in stored}
        for link in self.new_objects:
            link.pk = ids.get((link.event, link.follower_id))
            link._state.adding = link.pk is None

    @functools.cached_property
    def _fixed(self) -> set[Link]:
        """Return the links that cannot be removed here, such as those defined in code.

        These are the links that would remain after a request to remove all of the outgoing links.
        """
        return link_plans.plan_links(
            link_plans.LinkRequest(removes=lambda link: link.parent == self._key)
        ).final

    def _code_note(self, form: Any) -> str:
        link = form.stored
        if not (link and link.follower.is_in_code and _outgoing(self._key, link) in self._fixed):
            return ""
        message = _("The link to “%(name)s” is defined in code, in %(place)s. Change it there.")
        return message % {"name": link.follower, "place": link.follower.defined_in}


class LinkInline(base.TabularInline):
    """The schedules that this one triggers, editable with the schedule's permissions."""

    model = ChainLink
    fk_name = "schedule"
    form = LinkForm
    formset = LinkFormSet
    extra = 1  # Show an empty row, so that a link can be added without JavaScript.
    # Django uses this name in the link "Add another schedule".
    verbose_name = gettext_lazy("schedule")
    verbose_name_plural = gettext_lazy("Chained schedules that run after this one")

    def get_formset(self, request: HttpRequest, obj: Schedule | None = None, **options: Any) -> Any:
        # Setting an attribute is safe, because Django creates a new inline for each request.
        self.classes = () if obj and obj.links.exists() else ("collapse",)
        formset = super().get_formset(request, obj, **options)
        # If a project has set its own formset class, mix in LinkFormSet, so that the links are
        # still validated.
        if not issubclass(formset, LinkFormSet):
            formset = type(formset.__name__, (LinkFormSet, formset), {})
        form = cast("type[LinkForm]", formset.form)
        # Setting class attributes is safe, because Django builds new classes for each request.
        cast("type[LinkFormSet]", formset).request = request
        form.user = request.user
        form.visible_schedules = visible_rows(self.admin_site, request, self.parent_model)
        if self.admin_site.is_registered(self.parent_model):
            parent = self.admin_site.get_model_admin(self.parent_model)
            if hasattr(parent, "has_run_permission"):
                form.may_run = staticmethod(permission_test(parent, request, "run"))
        return formset

    def has_view_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return request.user.has_perm("distcron.view_schedule") or self._may_edit(request, obj)

    def _may_edit(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        if obj is not None and obj.is_in_code:
            return False
        verb = "add" if obj is None else "change"
        return request.user.has_perm(f"distcron.{verb}_schedule")

    has_add_permission = has_change_permission = has_delete_permission = _may_edit


def inline_rights(
    model_admin: admin.ModelAdmin[Schedule], request: HttpRequest, schedule: Schedule | None
) -> tuple[bool, bool]:
    """Return ``(may add, may remove)`` for the chain link inlines on a schedule's page."""
    may_add = may_remove = False
    for inline in model_admin.get_inline_instances(request, schedule):
        if issubclass(inline.model, ChainLink):
            is_fixed = "follower" in inline.get_readonly_fields(request, schedule)
            has_input = not is_fixed and inline.get_max_num(request, schedule) != 0
            may_add |= bool(has_input and inline.has_add_permission(request, schedule))
            may_remove |= bool(
                inline.can_delete and inline.has_delete_permission(request, schedule)
            )
    return may_add, may_remove


def check_incoming(
    model_admin: admin.ModelAdmin[Schedule],
    request: HttpRequest,
    schedule: Schedule,
    edit: picker.LinkEdit,
) -> None:
    """Raise ValidationError if the user may not make these changes to "Runs after".

    The user needs the same permissions as for changing each link in its parent's inline. A parent
    that is defined in code has no editable inline, so the follower's inline is checked instead.
    """
    added, removed = ({link.schedule_id for link in each} for each in (edit.added, edit.removed))
    if not (added or removed):
        return
    visible, own = model_admin.get_queryset(request), schedule if schedule.pk else None
    for parent in visible.filter(pk__in=added | removed):
        page = own if parent.is_in_code else parent
        may_add, may_remove = inline_rights(model_admin, request, page)
        is_denied = (parent.pk in added and not may_add) or (
            parent.pk in removed and not may_remove
        )
        if is_denied or not model_admin.has_change_permission(request, parent):
            raise ValidationError(_("You need permission to change “%s” and its links.") % parent)
    if added and not permission_test(model_admin, request, "run")(own):
        raise ValidationError(_("You need permission to run this schedule to chain it."))
    formset: LinkFormSet | None = getattr(request, "distcron_links", None)
    if formset is not None:
        formset.cleared = edit.removed
        formset = formset if formset.is_valid() else None
    key = _stored_key(schedule)
    for link, error in _refusals(key, link_request(key, edit, formset), request.user, visible):
        if link.follower == key:
            raise ValidationError(error)


def link_request(
    key: str, edit: picker.LinkEdit | None, formset: LinkFormSet | None, *, is_new_key: bool = False
) -> LinkRequest:
    """Return one ``LinkRequest`` with all link changes for the schedule with this key.

    ``edit`` has the changes to incoming links ("Runs after"), and ``formset`` those of the inline.
    """
    added, removed = formset.changes(key) if formset else ({}, set())
    edit = edit or picker.LinkEdit()
    removed.update(_incoming(key, link) for link in edit.removed)
    return link_plans.LinkRequest(
        wanted={*added, *(_incoming(key, link) for link in edit.added)},
        removes=removed.__contains__ if removed else None,
        edits={link: _outgoing(key, form.stored) for link, form in added.items() if form.stored},
        new_keys=[key] if is_new_key or key == _UNSAVED else (),
    )


def _refusals(
    key: str, request: LinkRequest, user: Any, visible: QuerySet[Schedule]
) -> Iterator[tuple[Link, str]]:
    """Yield each link of the request that is refused, with its error message.

    This takes the lock on all chain links (``ChainGraph``) and holds it until the commit. Another
    request therefore cannot add a conflicting link between this check and the save.
    """
    if request.wanted or request.removes:
        ChainGraph.lock()
    for link, refusal in link_plans.plan_links(request, user).refused.items():
        if refusal.reason == "cycle":
            yield link, _cycle_error(key, refusal.names, visible)
        elif refusal.reason == "permission" and link in request.wanted and link.parent == key:
            message = _("You need the permission %(permission)s to trigger “%(key)s”.")
            yield link, message % {"permission": refusal.names[0], "key": link.follower}
        else:
            yield link, str(refusal)


def _cycle_error(key: str, cycle: Sequence[str], visible: QuerySet[Schedule]) -> str:
    """Describe a cycle, starting at the edited schedule and masking hidden schedules' keys."""
    keys = visible.filter(key__in=cycle).values_list("key", flat=True)
    shown = {each: each for each in keys} | {_UNSAVED: _("this schedule")}
    path = cycle if cycle[0] == key else [*cycle[1:], cycle[1]]
    return str(ChainCycle([shown.get(each, "…") for each in path]))


def _add_error(form: forms.BaseForm, error: str) -> None:
    form.add_error("follower" if "follower" in form.fields else None, error)


def _stored_key(schedule: Schedule) -> str:
    return schedule.key if schedule.pk else _UNSAVED


def _outgoing(key: str, link: ChainLink) -> Link:
    return link_plans.Link(key, link.event, link.follower.key)


def _incoming(key: str, link: ChainLink) -> Link:
    return link_plans.Link(link.schedule.key, link.event, key)


def renamed_parent_warning(schedule: Schedule) -> str:
    """Return a warning if renaming the schedule's key breaks a link defined in code, or "".

    A follower's ``after()`` names its parent by key. Unless the code is changed too, the next sync
    of the schedules from code removes the link.
    """
    link = schedule.links.filter(made_by_code=True).select_related("follower").first()
    if link is None or not link.follower.is_in_code:
        return ""
    message = _("Change the key in after() too, in %s. Otherwise the next sync removes that link.")
    return message % link.follower.defined_in


def incoming_links(schedule: Schedule, visible: QuerySet[Schedule]) -> QuerySet[ChainLink]:
    """Return the links from ``visible`` schedules to this one."""
    links = ChainLink.objects.filter(follower=schedule).select_related("schedule")
    return _with_visible(links, "schedule", visible)


def started_by_text(links: QuerySet[ChainLink], site: str) -> str:
    """Render the parent schedules of these links, each with its triggering outcome."""
    rows = (
        (display.link(each.schedule, each.schedule.key, site=site), each.get_event_display())
        for each in links
    )
    return display.bare_list(_("{} when a run {}"), rows)


def _with_visible(
    links: QuerySet[ChainLink], end: str, visible: QuerySet[Schedule]
) -> QuerySet[ChainLink]:
    # Fetch the ids instead of using a subquery. Django aliases the table in a subquery, which
    # breaks any raw SQL in a project's get_queryset() that refers to the table by name.
    ids = list(visible.filter(pk__in=links.values(end)).values_list("pk", flat=True))
    return links.filter(**{f"{end}__in": ids})
