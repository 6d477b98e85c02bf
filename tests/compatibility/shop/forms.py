"""A schedule form with a rule of the project's for each field."""

import functools

from django import forms
from django.contrib.admin.utils import flatten_fieldsets

from distcron_app.admin import ScheduleAdmin, fieldsets

FIELDS = set(flatten_fieldsets(fieldsets.editable(None)))


class RuledForm(ScheduleAdmin.form):
    """Tests set the rules: required fields, initial values, and functions that clean a value."""

    runbook_url = forms.URLField(required=False, assume_scheme="https")  # the admin adds it
    required = ()
    initials = {}
    rules = {}

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        for name in self.required:
            self.fields[name].required = True
        for name, value in self.initials.items():
            self.fields[name].initial = value

    def apply_rule(self, name):
        value = getattr(super(), f"clean_{name}", lambda: self.cleaned_data[name])()
        return self.rules[name](value) if name in self.rules else value

    def clean(self):
        cleaned = super().clean()
        if "form" in self.rules:
            self.rules["form"](self)
        return cleaned


for _name in FIELDS:
    setattr(RuledForm, f"clean_{_name}", functools.partialmethod(RuledForm.apply_rule, _name))
