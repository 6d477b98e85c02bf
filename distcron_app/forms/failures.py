"""Forms that select failures: a period, and one error of a job or of a schedule."""

from typing import Any, ClassVar

from django import forms
from django.utils.translation import gettext_lazy as _

from distcron_app.forms.fields import optional_choice
from distcron_app.models import FailureKey
from distcron_app.models.job_targets import TARGET_LENGTH


class FailureFilters(forms.Form):
    """The period shown on the failures page."""

    DAYS: ClassVar = {1: _("24 hours"), 7: _("7 days"), 30: _("30 days")}

    days = optional_choice([*DAYS.items()], forms.TypedChoiceField, coerce=int)

    def clean_days(self) -> int:
        return self.cleaned_data["days"] or 1


class FailureGroupFilters(FailureFilters):
    """Selects the failures of one schedule by error type (``failure``) and period."""

    failure = forms.CharField(max_length=100)


class FailureKeyForm(forms.Form):
    """Identifies a group of failures by job, target (such as a command) and error type."""

    job = forms.CharField(label=_("Job"), max_length=100)
    target = forms.CharField(
        label=_("Command, program or task"), required=False, max_length=TARGET_LENGTH, strip=False
    )
    failure = forms.CharField(label=_("Error type"), max_length=100, strip=False)

    def key(self) -> FailureKey:
        """Return the ``FailureKey`` of the valid form."""
        return FailureKey(*(self.cleaned_data[name] for name in ("job", "target", "failure")))


class JobFailureFilters(FailureKeyForm, FailureFilters):
    """Filters that select one group of failures and a period."""


class FailurePageFilters(FailureFilters):
    """Filters for one page of failure groups. ``before`` is the pagination cursor, a run id."""

    before = forms.IntegerField(required=False, min_value=1, max_value=2**63 - 1)


class FailureListFilters(FailureKeyForm, FailurePageFilters):
    """Filters for one page of all failure groups, or of the schedules in one group."""

    def __init__(self, data: Any) -> None:
        super().__init__(data)
        is_group = any(data.get(name) for name in FailureKeyForm.base_fields)
        self.fields["job"].required = self.fields["failure"].required = is_group

    def error(self) -> FailureKey | None:
        """Return the ``FailureKey`` of the selected group of failures, or None if there is none."""
        return self.key() if self.cleaned_data["job"] else None
