"""The base form of schedules: optimistic locking and masked arguments.

The form carries the version it was opened with. If the schedule has changed since, the save is
rejected with a list of the differences. Secret arguments are displayed masked, and a value that is
left masked keeps its stored value.
"""

from __future__ import annotations

import json
import uuid
from typing import TYPE_CHECKING, Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.database.exact_json import same_value
from distcron_app.forms.arguments import ArgumentsPanel, build_panel, format_json, refuse_conflicts
from distcron_app.forms.widgets import ArgumentsInput
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import DuplicateKey, json_error, json_problem, parse_json
from distcron_app.jobs.secrets.masking import mask_problem
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.models import AuditEntry, Schedule
from distcron_app.operations.permissions import job_permission
from distcron_app.runtime.lazy import deferred
from distcron_app.runtime.private_apis import has_private
from distcron_app.text.language import gettext_lazy

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractUser

    from distcron_app.lifecycle import audit

    _ModelForm = forms.ModelForm[Schedule]
else:
    audit = deferred("distcron_app.lifecycle.audit")
    _ModelForm = forms.ModelForm


class PartialModelForm(_ModelForm):
    """The base of forms that have only some of a schedule's fields.

    The model's ``clean()`` reports errors on all fields, and Django fails on an error for a field
    that the form lacks. Subclasses handle those errors in ``_filter_model_errors()``.
    """

    def add_error(self, field: str | None, error: Any) -> None:
        if hasattr(error, "error_dict") and not has_private(forms.ModelForm, "_update_errors"):
            self._filter_model_errors(error.error_dict)
        super().add_error(field, error)

    def _update_errors(self, errors: ValidationError) -> None:
        # Django calls this private hook with only the model's errors, so filter them here.
        # Filtering in add_error() would also affect the errors of a subclass's clean(), so that is
        # only the fallback for a Django version without this hook.
        self._filter_model_errors(getattr(errors, "error_dict", {}))
        super()._update_errors(errors)  # type: ignore[misc]

    def _filter_model_errors(self, by_field: dict[str, list[ValidationError]]) -> None:
        """Hook for removing or moving the model's errors for fields that this form cannot show.

        It changes ``by_field`` in place.
        """


class BaseScheduleForm(_ModelForm):
    """A form with a schedule's arguments and its version check."""

    # The user whose permissions are checked. The admin sets this and the next two attributes on the
    # class that it builds for each request.
    user: AbstractUser | None = None
    # True if the user asked for a preview. is_valid() then returns False, so that the form is shown
    # again and nothing is saved.
    is_preview = False
    # The schedule that "Save as new" is copying. Secret arguments that are left masked take their
    # values from it.
    source: Schedule | None = None

    arguments = forms.CharField(
        label=gettext_lazy("Arguments"),
        required=False,
        widget=ArgumentsInput(),
    )
    seen_version = forms.IntegerField(label="", required=False, widget=forms.HiddenInput)
    # A new key is generated each time the form is opened. A double click posts the same key twice,
    # so the second request is recognized and not saved.
    idempotency_key = forms.CharField(
        label="",
        required=False,
        max_length=64,
        widget=forms.HiddenInput,
        initial=lambda: uuid.uuid4().hex,
    )
    # The version that the user agreed to overwrite. It is rendered only as the checkbox in the
    # conflict message.
    overwrite = forms.IntegerField(required=False, widget=forms.HiddenInput)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Take the snapshot now, before validation writes the submitted values into the instance.
        self.before = audit.snapshot(self.instance) if self.instance.pk else {}
        stored = self.source or self.instance
        self._stored_job, self._stored_arguments = stored.job, stored.arguments

    def is_valid(self) -> bool:
        return super().is_valid() and not self.is_preview

    def clean_arguments(self) -> Any:
        refuse_conflicts(self.data)
        try:
            entered = parse_json(self.cleaned_data["arguments"] or "{}")
        except json.JSONDecodeError as error:
            message = _("Invalid JSON: %(problem)s at line %(line)s, column %(column)s.")
            raise ValidationError(message % json_error(error)) from error
        except DuplicateKey as error:
            raise ValidationError(_("The key “%s” appears twice.") % error.key) from error
        except ValueError as error:
            raise ValidationError(str(error)) from error
        except RecursionError as error:
            raise ValidationError(_("The JSON is nested too deeply.")) from error
        job, stored = self.cleaned_data.get("job", self._stored_job), self._stored_arguments
        try:
            arguments = registry.restore_secrets(entered, job, stored, self._stored_job)
        except ExposedSecret as error:
            raise ValidationError(str(error), code="masked_secret") from error
        if problem := json_problem(arguments) or mask_problem(arguments, stored):
            raise ValidationError(problem)
        return arguments

    def clean(self) -> dict[str, Any]:
        cleaned: dict[str, Any] = super().clean() or self.cleaned_data
        if (self.instance.pk or self.instance.arguments) and "arguments" not in cleaned:
            # The submitted arguments are invalid, so the instance keeps the stored ones. Keep the
            # stored job too, because another job's validation errors could quote those arguments.
            cleaned.pop("job", None)
        if self.instance.pk:
            seen = cleaned.get("seen_version")
            if self.instance.version not in (seen, cleaned.get("overwrite")):
                raise ValidationError(self._conflict_message(), code="stale")
        return cleaned

    def check_job(self, name: str) -> None:
        """Raise ValidationError unless the user may schedule both this job and the stored one."""
        message = _("You need the permission %(permission)s to schedule the job “%(job)s”.")
        for job in (name, self._stored_job):
            permission = job_permission(job)
            if permission and self.user is not None and not self.user.has_perm(permission):
                raise ValidationError(message % {"job": job, "permission": permission})

    def _prepare_arguments(self) -> None:
        value = self.initial.get("arguments", {})
        # Show the initial arguments as JSON, with secrets masked. An initial value that is a string
        # normally comes from the URL's query string, and is shown as is. It is masked too if it is
        # the stored value, which can be a string if it was written through the ORM.
        if not isinstance(value, str) or value == self.instance.arguments:
            masked = registry.masked_value(value, self.initial.get("job") or self.instance.job)
            self.initial["arguments"] = masked if isinstance(masked, str) else format_json(masked)
        widget = self.fields["arguments"].widget
        assert isinstance(widget, ArgumentsInput)  # noqa: S101 - declared above
        widget.panel = self._panel

    def _panel(self) -> ArgumentsPanel:
        if self.is_bound:
            return build_panel(self.data, is_checked=not self.is_preview)
        job = self.initial.get("job") or self.instance.job
        return build_panel({"job": job, "arguments": self.initial["arguments"]})

    def _conflict_message(self) -> SafeString:
        """Return the edit conflict message, with the differences and an overwrite checkbox."""
        may_audit = self.user is None or self.user.has_perm(audit.VIEW_PERMISSION)
        return format_html(
            '<span class="distcron-stale">{}</span>{}<label><input type="checkbox" '
            'name="{}" value="{}"> {}</label>',
            _conflict_summary(self.instance, may_audit),
            self._differences(),
            self.add_prefix("overwrite"),
            self.instance.version,
            _("Overwrite those changes with the values below."),
        )

    def _differences(self) -> SafeString:
        # self.before has the stored values, which include the other user's changes. Compare the
        # submitted values with those.
        entered = {
            name: audit.json_value(value)
            for name, value in self.cleaned_data.items()
            if name in self.before
        }
        theirs, yours = audit.changes(self.before, entered)
        rows = [
            (self.fields[name].label or name, theirs[name], yours[name])
            for name in yours
            if not same_value(theirs[name] or "", yours[name] or "")
        ]
        template = _("{}: saved as “{}”, you entered “{}”")
        items = format_html_join("", f"<li>{template}</li>", rows)
        return format_html("<ul>{}</ul>", items) if rows else SafeString("")


def _conflict_summary(schedule: Schedule, may_audit: bool) -> str:
    entry = AuditEntry.objects.filter(object_type="schedule", object_id=str(schedule.pk)).first()
    actor = entry.actor if entry and may_audit else _("Another user")
    return _(
        "%(actor)s changed this schedule after you opened it, so nothing was saved. "
        "Its state is now: %(state)s."
    ) % {"actor": actor, "state": schedule.get_state_display()}
