"""The filters of the dashboard's run list, which leaves out routine tasks."""

from __future__ import annotations

import dataclasses
from typing import Any

from django import forms
from django.utils.translation import gettext_lazy as _

from distcron_app.forms.fields import choice_errors
from distcron_app.forms.filters import RunFilters
from distcron_app.jobs.workloads import TASKS, workload_of
from distcron_app.models import Run
from distcron_app.queries.history.run_search import RunSearch, names_one_run


class RunListFilters(RunFilters):
    """The run list's filters. Its exports and bulk actions use them too, to match what it shows."""

    tasks = forms.ChoiceField(
        label=_("Tasks"),
        choices=[("", _("hide routine runs")), ("all", _("show all")), ("none", _("hide all"))],
        required=False,
        error_messages=choice_errors(["all", "none"]),
    )

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if not TASKS.is_used:
            del self.fields["tasks"]

    @property
    def is_narrowed(self) -> bool:
        """Return whether a filter is set, other than the choice of tasks."""
        ignored = (*self.VIEW_FIELDS, "tasks")
        return any(name not in ignored for name, _value in self._parameters())

    def search(self) -> RunSearch:
        search = super().search()
        return dataclasses.replace(search, task_states=self._task_states(search))

    def _task_states(self, search: RunSearch) -> tuple[str, ...] | None:
        """Return the states in which tasks are listed, or None if the filters ask for them."""
        choice = self.cleaned_data.get("tasks", "all")
        if choice == "none":
            return ()
        is_specific = search.schedule_id or search.backfill_id or search.trigger
        is_asked = choice == "all" or workload_of(search.job) is TASKS
        if is_asked or is_specific or names_one_run(search.text):
            return None
        if not search.states:
            return Run.BROKEN_STATES
        others = tuple(state for state in search.states if state != Run.State.SUCCEEDED)
        return others if Run.State.SUCCEEDED in search.states else None
