"""The live summary of the retry delays in the schedule form."""

import copy
from collections.abc import Mapping, Sequence
from typing import Any

from django import forms
from django.contrib.admin.utils import flatten
from django.core.exceptions import ValidationError
from django.utils.html import format_html

from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.lifecycle.policies.retries import RETRY_POLICY_FIELDS
from distcron_app.models import Schedule
from distcron_app.queries.run_explanations.retries import describe_retries

_OTHER_FIELDS = ("kind", "overlap", "max_active", "run_timeout_seconds", "total_timeout_seconds")
_FIELDS = {*RETRY_POLICY_FIELDS, *_OTHER_FIELDS} - {"key"}


def sentence(values: Mapping[str, Any], stored: Schedule | None, layout: Layout) -> str:
    """Describe the retries that saving these form values would give, or "" if one is invalid."""
    defaults = Schedule()
    schedule = copy.copy(stored or defaults)
    for name in _FIELDS:
        field = ScheduleForm.base_fields[name]
        if name not in layout or field.widget.value_omitted_from_data(values, {}, name):
            continue
        entered = values.get(name)
        try:
            value = getattr(defaults, name) if entered in (None, "") else field.clean(entered)
        except ValidationError:
            return ""
        setattr(schedule, name, value)
    if "backoff_delays" in schedule.policy_problems():
        return ""
    return describe_retries(schedule)


def add_sentence(form: forms.ModelForm[Schedule], fieldsets: Sequence[Any], layout: Layout) -> None:
    """Append the summary of the retry delays to a help text in the form.

    It goes on the last backoff field in the section of ``max_attempts``, or on that field itself. A
    help text is used because every layout and theme displays it.
    """
    for _title, options in fieldsets:
        names = [str(name) for name in flatten(options["fields"]) if name in form.fields]
        if "max_attempts" not in names:
            continue
        last = form[[name for name in names if name.startswith(("max_attempts", "backoff"))][-1]]
        values = {name: form[name].value() for name in _FIELDS & form.fields.keys()}
        text = sentence(values, form.instance, layout)
        markup = '<span class="dc-retries" data-part="retries" aria-live="polite">{}</span>'
        last.help_text = f"{last.help_text}{format_html(markup, text)}"
