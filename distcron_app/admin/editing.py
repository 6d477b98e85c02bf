"""Keep the admin's forms from losing or repeating an edit.

Each page carries the versions of the rows that it shows, and a key that identifies its submission.
"""

import re
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from django.contrib import messages
from django.contrib.admin.helpers import AdminErrorList
from django.contrib.admin.utils import unquote
from django.db import IntegrityError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect, QueryDict
from django.template.loader import render_to_string
from django.template.response import TemplateResponse
from django.utils.html import format_html_join
from django.utils.translation import gettext as _

from distcron_app.admin import display
from distcron_app.admin.permissions import AnyAdmin
from distcron_app.database.connection import atomic
from distcron_app.models import AuditEntry
lazy from distcron_app.forms import conflicts
lazy from distcron_app.lifecycle import audit
lazy from distcron_app.operations import actor as actors

_KEY_INPUT = "idempotency_key"
_SHOWN_INPUT = "shown"
_ATTRIBUTES = r"""(?:[^<>"']|"[^"]*"|'[^']*')*?"""
# A project's template may give the form any id, and a theme may have ">" in an attribute.
# Scripts match without the group, so that a form in their text is left alone.
_POST_FORM = re.compile(
    rf"""<script\b.*?</script>|(<form\s{_ATTRIBUTES}\bmethod=(["']?)post\2{_ATTRIBUTES})>""".encode(),
    re.I | re.S,
)


class EditingMixin(AnyAdmin):
    """Refuses to save over another editor's change, or to save one submission twice.

    This covers the form, its inlines and ``list_editable``, also if a subclass replaces them. A
    deletion asks again if it would remove other objects than its page listed.
    """

    def get_form(
        self, request: HttpRequest, obj: Any = None, change: bool = False, **options: Any
    ) -> Any:
        form = conflicts.versioned(options.get("form", self.form), conflicts.VersionedForm)
        return super().get_form(request, obj, change, **options | {"form": form})

    def get_inline_instances(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        # A subclass often replaces this method or the next one, so both add the check.
        inlines: list[Any] = super().get_inline_instances(request, obj)
        for inline in inlines:
            inline.formset = conflicts.versioned(inline.formset, conflicts.VersionedFormSet)
        return inlines

    def get_formsets_with_inlines(self, request: HttpRequest, obj: Any = None) -> Iterator[Any]:
        for formset, inline in super().get_formsets_with_inlines(request, obj):
            yield conflicts.versioned(formset, conflicts.VersionedFormSet), inline

    def get_changelist_formset(self, request: HttpRequest, **options: Any) -> Any:
        formset = super().get_changelist_formset(request, **options)
        return conflicts.versioned(formset, conflicts.VersionedFormSet)

    def changeform_view(
        self,
        request: HttpRequest,
        object_id: str | None = None,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        if request.method != "POST":
            return super().changeform_view(request, object_id, form_url, extra_context)
        if request.POST.get(_KEY_INPUT):
            # Include the values, so that a user who goes back and changes them can save again.
            vars(request)["distcron_save"] = actors.audit_key("save", 0, request.POST.urlencode())
        try:
            with atomic():
                if obj := object_id and self.get_object(request, unquote(object_id)):
                    self._lock([obj.pk])
                return self._repeated(request) or super().changeform_view(
                    request, object_id, form_url, extra_context
                )
        except IntegrityError:
            # A double click sends two concurrent requests, and the slower one violates the unique
            # constraint of their key.
            if response := self._repeated(request):
                return response
            raise

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        if self.list_editable and "_save" in request.POST:
            with atomic():
                ids = (value for name, value in request.POST.items() if name.endswith("-id"))
                self._lock(pk for pk in map(str, ids) if pk.isdecimal())
                response = super().changelist_view(request, extra_context)
        else:
            response = super().changelist_view(request, extra_context)
        changelist = (getattr(response, "context_data", None) or {}).get("cl")
        formset = getattr(changelist, "formset", None)
        if isinstance(formset, conflicts.Versioned):
            if formset.is_stale:
                # Show the current list, because the posted rows may no longer line up with it.
                text = _("A row changed after you opened this list, so nothing was saved.")
                for message in (text, *formset.differences()):
                    self.message_user(request, message, messages.ERROR)
                return HttpResponseRedirect(request.get_full_path())
            _add_inputs(response, _versions([formset]))
        return response

    def render_change_form(
        self, request: HttpRequest, context: Any, *args: Any, **options: Any
    ) -> HttpResponse:
        form = context["adminform"].form
        formsets = [inline.formset for inline in context["inline_admin_formsets"]]
        parts = [each for each in (form, *formsets) if isinstance(each, conflicts.Versioned)]
        if stale := [each for each in parts if each.is_stale]:
            form.add_error(None, _conflict_message(request, form, stale))
            context["errors"] = AdminErrorList(form, formsets)
        response = super().render_change_form(request, context, *args, **options)
        key = request.POST.get(_KEY_INPUT) or uuid.uuid4().hex
        _add_inputs(response, {_KEY_INPUT: key} | _versions(parts))
        return response

    def get_deleted_objects(self, objs: Any, request: HttpRequest) -> Any:
        found = super().get_deleted_objects(objs, request)
        version = vars(request)["distcron_deleted"] = conflicts.digest(found[0])
        if found[0] and request.POST.get(_SHOWN_INPUT, version) != version:
            text = _(
                "This page was out of date, so this submission changed nothing. Review it, and "
                "confirm again."
            )
            self.message_user(request, text, messages.WARNING)
            # Without the user's confirmation, Django shows the page instead of deleting.
            request.POST = QueryDict()
        return found

    def render_delete_form(self, request: HttpRequest, context: Any) -> HttpResponse:
        response = super().render_delete_form(request, context)
        _add_deleted(request, response)
        return response

    def response_action(self, request: HttpRequest, *args: Any, **options: Any) -> Any:
        response = super().response_action(request, *args, **options)
        _add_deleted(request, response)
        return response

    def log_addition(self, request: HttpRequest, obj: Any, message: Any) -> Any:
        """Write nothing: the save has written the audit entry and its LogEntry."""

    log_change = log_addition

    def response_repeated(self, request: HttpRequest, entry: AuditEntry) -> HttpResponse:
        """Return the response to a submission that was already saved, with this audit entry."""
        messages.info(request, _("“%s” was already saved.") % entry.object_label)
        row = self.model(pk=entry.object_id)
        return HttpResponseRedirect(display.admin_url(row, "change", site=self.admin_site.name))

    def _repeated(self, request: HttpRequest) -> HttpResponse | None:
        key = save_key(request)
        entry = key and actors.entries_with_key(key).first()
        return self.response_repeated(request, entry) if entry else None

    def _lock(self, ids: Iterable[Any]) -> None:
        """Lock the rows until the commit, so that the version check and the write are atomic."""
        rows = self.model.objects.select_for_update().filter(pk__in=list(ids))
        list(rows.order_by("pk").values("pk"))


def save_key(request: HttpRequest) -> str | None:
    """Return the idempotency key for the audit entry of the submitted form."""
    return vars(request).get("distcron_save")


def _versions(parts: Iterable[conflicts.Versioned]) -> dict[str, str]:
    name = conflicts.VERSION_INPUT
    return {part.add_prefix(name): part.seen_version for part in parts if part.row_forms}


def _add_deleted(request: HttpRequest, response: Any) -> None:
    """Let a page that lists the objects to delete post back their version."""
    if version := vars(request).get("distcron_deleted"):
        _add_inputs(response, {_SHOWN_INPUT: version})


def _add_inputs(response: HttpResponse, values: dict[str, str]) -> None:
    """Add hidden inputs to the POST forms, and keep the browser from refilling them after Back.

    The browser would put the old values beside the new versions, and only into the inputs that no
    script has touched. The HTML is edited because no template block reaches the form's tag.
    """
    inputs = format_html_join("", '<input type="hidden" name="{}" value="{}">', values.items())
    ending = f' autocomplete="off">{inputs}'.encode()

    def edit(rendered: HttpResponse) -> None:
        rendered.content = _POST_FORM.sub(
            lambda match: match[1] + ending if match[1] else match[0], rendered.content
        )

    if isinstance(response, TemplateResponse):
        response.add_post_render_callback(edit)


def _conflict_message(request: HttpRequest, form: Any, stale: Sequence[conflicts.Versioned]) -> str:
    """Return the message of an edit conflict, with the differences and an overwrite checkbox."""
    row = getattr(form, "stored", form.instance)
    entries = AuditEntry.objects.filter(object_type=row._meta.model_name, object_id=str(row.pk))
    may_name = form in stale and request.user.has_perm(audit.VIEW_PERMISSION)
    entry = entries.first() if may_name else None
    context = {
        "actor": entry.actor if entry else _("Another user"),
        "row": row,
        "differences": [text for part in stale for text in part.differences()],
        "versions": " ".join(part.version for part in stale),
    }
    return render_to_string("admin/distcron/_conflict.html", context)
