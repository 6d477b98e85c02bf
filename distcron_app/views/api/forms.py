"""The dashboard's forms, with the parameters that only the API has."""

from typing import Any

from django import forms

from distcron_app.forms.actions import ActionForm, BackfillForm, SilenceForm
from distcron_app.forms.failures import FailureKeyForm
from distcron_app.forms.filters import RunFilters, ScheduleFilters
from distcron_app.queries.history.run_search import PAGE_SIZE

MAX_PAGE_SIZE = 500


class _PageSize(forms.Form):
    limit = forms.IntegerField(required=False, min_value=1, max_value=MAX_PAGE_SIZE)

    def clean_limit(self) -> int:
        return self.cleaned_data["limit"] or PAGE_SIZE


class ScheduleQuery(_PageSize, ScheduleFilters):
    pass


class RunQuery(_PageSize, RunFilters):
    pass


class JobQuery(forms.Form):
    q = forms.CharField(required=False, max_length=200)


class BackfillBody(BackfillForm):
    dry_run = forms.BooleanField(required=False)

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        super().prepare_fields(fields)
        fields["overlap"].required = fields["repeat"].required = False

    def clean(self) -> None:
        for name in ("overlap", "repeat"):
            self.cleaned_data[name] = self.cleaned_data.get(name) or self.fields[name].initial


class SilenceBody(SilenceForm, FailureKeyForm):
    def prepare_fields(self, fields: dict[str, Any]) -> None:
        super().prepare_fields(fields)
        fields["reason"].required = True


class EndSilenceBody(ActionForm, FailureKeyForm):
    pass
