"""The base form of schedules.

Secret arguments are displayed masked, and a value that is left masked keeps its stored value.
"""

import copy
import json
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from django import forms
from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.utils.text import capfirst
from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractUser

from distcron_app.database.exact_json import same_value
from distcron_app.forms.arguments import ArgumentsPanel, build_panel, format_json, refuse_conflicts
from distcron_app.forms.conflicts import VersionedForm, describe_difference
from distcron_app.forms.widgets import ArgumentsInput
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import DuplicateKey, json_error, json_problem, parse_json
from distcron_app.jobs.secrets.masking import mask_problem
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.models import Schedule
from distcron_app.models.schedule_validation import validate
from distcron_app.models.zones import zone_or_default
from distcron_app.operations.permissions import job_permission
from distcron_app.runtime.private_apis import has_private
from distcron_app.text.formatting import labelled_error
from distcron_app.text.language import gettext_lazy
lazy from distcron_app.lifecycle import audit
lazy from distcron_app.queries.scheduling import changes

if TYPE_CHECKING:
    _ModelForm = forms.ModelForm[Schedule]
else:
    _ModelForm = forms.ModelForm


class PartialModelForm(_ModelForm):
    """The base of forms that have only some of a schedule's fields.

    The model's ``clean()`` reports errors on all fields, and Django fails on an error for a field
    that the form lacks. Subclasses can move those errors in ``_filter_model_errors()``.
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
        """Remove the model's errors for fields that this form cannot show, in place.

        An error that this edit has caused is shown for the whole form instead. One that the stored
        schedule has too is dropped, so that an invalid schedule can still be changed.
        """
        absent = sorted(by_field.keys() - {*self.fields, NON_FIELD_ERRORS})
        errors = {name: by_field.pop(name) for name in absent}
        if not errors or self.errors:
            return
        # "Save as new" copies the absent fields from its source.
        if not (stored := self.instance.stored_row() or getattr(self, "source", None)):
            return
        known = validate(copy.copy(stored))
        for name in (name for name in absent if name not in known):
            label = capfirst(Schedule._meta.get_field(name).verbose_name)  # type: ignore[union-attr]
            text = labelled_error(label, " ".join(ValidationError(errors[name]).messages))
            by_field.setdefault(NON_FIELD_ERRORS, []).append(ValidationError(text))


class ScheduleRowForm(PartialModelForm):
    """A row of the schedule list, for a subclass of the admin that sets ``list_editable``."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.before = audit.snapshot(self.instance)
        for name, field in self.fields.items():
            field.widget.attrs["aria-label"] = field.label
            # Only the full form keeps secret arguments masked when these two change.
            field.disabled |= self.instance.is_in_code or name in ("job", "arguments")


class BaseScheduleForm(VersionedForm, _ModelForm):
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

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Take the snapshot now, before validation writes the submitted values into the instance.
        self.before = audit.snapshot(self.instance) if self.instance.pk else {}
        stored = self.source or self.instance
        self._stored_job, self._stored_arguments = stored.job, stored.arguments

    @property
    def version(self) -> str:
        return str(self.instance.version)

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

    def differences(self) -> Iterator[str]:
        entered = audit.snapshot(self.instance, self.before.keys() & self.cleaned_data.keys())
        theirs, yours = audit.changes(self.before, self.before | entered)
        # Compare the masked values, so that the message cannot confirm a guessed secret.
        names = [name for name in yours if not same_value(theirs[name], yours[name])]
        theirs, yours = ({name: side[name] for name in names} for side in (theirs, yours))
        described = changes.describe_changes(theirs, yours, self.before)
        for row in described.differences(zone_or_default(self.instance.timezone)):
            yield describe_difference(*row)
