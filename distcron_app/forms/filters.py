"""Forms that validate the query strings of list pages and API lists."""

import dataclasses
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any, ClassVar
from urllib.parse import urlencode
from uuid import UUID

from django import forms
from django.core.exceptions import ValidationError
from django.db.models import F, QuerySet
from django.db.models.lookups import Exact
from django.utils import timezone
from django.utils.translation import gettext, pgettext_lazy
from django.utils.translation import gettext_lazy as _

from distcron_app.database.bulk import inline_ids
from distcron_app.forms.fields import ZonedDateTimeField, optional_choice
from distcron_app.forms.list_filters import ListFilters
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import TASKS, workload_of
from distcron_app.lifecycle import audit
from distcron_app.models import (
    AuditEntry,
    Incident,
    Node,
    Notification,
    Run,
    RunQuerySet,
    Schedule,
    ScheduleQuerySet,
)
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.history.run_search import NO_NODE, RunListPage, RunSearch
from distcron_app.queries.monitoring.stalls import Verdicts, classify_schedules
from distcron_app.queries.scheduling import schedule_search
from distcron_app.queries.scheduling.schedule_names import id_of_key, name_in_history, with_id
from distcron_app.queries.scheduling.schedules import (
    SHARED_FILTERS,
    owners_of_runs,
    schedules_matching,
)
from distcron_app.workers.output import output_lines

# Long enough for a management command with its options.
_JOB_LENGTH = 500
_MAX_ID = 2**63 - 1
_SCHEDULE_FIELDS = ("schedule", "schedule_id", "schedule_key")


def _text(label: Any, max_length: int, attrs: dict[str, Any] | None = None) -> forms.Field:
    widget = forms.TextInput(attrs)
    return forms.CharField(label=label, required=False, max_length=max_length, widget=widget)


def _id(*, min_value: int = 1, **options: Any) -> forms.Field:
    return forms.IntegerField(required=False, min_value=min_value, max_value=_MAX_ID, **options)


def _any_of(label: Any, choices: Sequence[tuple[Any, Any]]) -> forms.Field:
    return optional_choice([("", _("any")), *choices], label=label)


class SharedFilters(ListFilters):
    """The filters on schedule attributes, which the schedule list and the run list share."""

    tag = _text(_("Tag"), 200)
    owner = _text(_("Owner"), 150)
    key_prefix = _text(_("Key prefix"), 100)
    pause_reason = _text(_("Pause reason"), 500)
    schedule_id = _id(label=_("Schedule ID"), widget=forms.TextInput)
    schedule_key = _text(_("Schedule key"), 100)

    def shared(self) -> dict[str, Any]:
        """Return the valid form's shared filters as arguments for ``schedules_matching()``."""
        return {name: self.cleaned_data[name] for name in SHARED_FILTERS}

    def applied(self) -> list[tuple[str, str]]:
        """Return the label and the value of each filter that is set, with times as parsed."""
        return [
            self._describe(field.name)
            for field in self
            if field.name not in self.VIEW_FIELDS and any(self._values(field.name))
        ]

    def selection_errors(
        self, also_allowed: Collection[str] = (), *, is_filter_required: bool = False
    ) -> list[tuple[str, str]]:
        """Return the name and problem of each parameter that prevents acting on the matches.

        A list page ignores unknown, blank and repeated filters. An action must reject them, because
        ignoring a filter would select more than the user meant.
        """
        errors = [(name, str(error)) for name, each in self.errors.items() for error in each]
        for name in self.data:
            values = self._values(name)
            if name in (*self.errors, *also_allowed, "sort"):
                continue
            if name not in self.fields or name in self.VIEW_FIELDS:
                errors.append((name, gettext("Unknown filter.")))
            elif not all(values):
                errors.append((name, gettext("Enter a value, or remove this filter.")))
            elif len(values) > 1 and not isinstance(self.fields[name], forms.MultipleChoiceField):
                errors.append((name, gettext("Enter only one value.")))
        if is_filter_required and not errors and not self.is_narrowed:
            return [("", gettext("Set at least one filter, such as the state or the job."))]
        return errors

    def _describe(self, name: str) -> tuple[str, str]:
        label = str(self[name].label)
        value = self.cleaned_data.get(name) if self.is_valid() else None
        if isinstance(value, datetime):
            zone = timezone.get_default_timezone()
            return label, f"{value.astimezone(zone):%Y-%m-%d %H:%M:%S} {zone}"
        choices = getattr(self.fields[name], "choices", ())
        labels = {str(key): str(text) for key, text in choices}
        return label, ", ".join(labels.get(each, each) for each in self._values(name))

    def _values(self, name: str) -> list[str]:
        data: Any = self.data
        return [value.strip() for value in data.getlist(name)]


class _ScheduleInput(forms.TextInput):
    """Shows ``schedule_name`` instead of the id or key in the URL."""

    schedule_name = ""

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        # Remove maxlength, because a name can be longer than the field's limit for a key.
        own = {"list": "dc-schedule-keys", "placeholder": _("Name or key"), "maxlength": False}
        return super().get_context(name, self.schedule_name or value, own | (attrs or {}))


class OneScheduleFilters(ListFilters):
    """The base of filter forms that select one schedule by id or key.

    Users see and type the schedule's name; the ``FilteredPage`` view converts it to and from the
    id.
    """

    schedule = forms.CharField(
        label=_("Schedule"), required=False, max_length=100, widget=_ScheduleInput
    )
    _schedule_name = ""

    def clean_schedule(self) -> Any:
        value = self.cleaned_data["schedule"]
        if value and (pk := _find_id(value)) is None:
            raise _unknown_key(value)
        return pk if value else None

    def selected_id(self) -> int | None:
        """Return the id of the selected schedule, even if other filters are invalid."""
        return self.cleaned_data.get("schedule")

    def show_schedule(self, name: str) -> None:
        """Show the selected schedule as ``name``, whichever parameter selected it."""
        self._schedule_name = self.fields["schedule"].widget.schedule_name = name

    def folded_fields(self) -> list[forms.BoundField]:
        return [field for field in super().folded_fields() if not self._is_named(field.name)]

    def _chip(self, name: str, value: str) -> tuple[str, str]:
        if self._is_named(name):
            return super()._chip("schedule", self._schedule_name)
        return super()._chip(name, value)

    def _is_named(self, name: str) -> bool:
        return bool(self._schedule_name) and name in _SCHEDULE_FIELDS


class RunFilters(OneScheduleFilters, SharedFilters):
    """The filters of the run list.

    ``before`` and ``after`` are pagination cursors (run ids). ``top`` is the id of the newest run
    to show, which keeps the rows in place while the page refreshes.
    """

    MAIN_FIELDS = ("schedule", "since", "until", "q", "state")
    LINKED_FIELDS: ClassVar[tuple[str, ...]] = (
        *("schedule_id", "schedule_key", "target", "failure"),
        *("days", "due", "silenced"),
    )
    field_order = (
        *("q", "state", *_SCHEDULE_FIELDS, "job", "target", *SHARED_FILTERS),
        *("node", "trigger", "backfill", "queue", "failure", "since", "until"),
    )

    q = _text(
        _("Search"),
        500,
        {"type": "search", "placeholder": _("Error, name or argument"), "data-dc-key": "/"},
    )
    state = optional_choice(
        Run.State.choices,
        forms.MultipleChoiceField,
        label=_("State"),
        widget=forms.CheckboxSelectMultiple,
    )
    job = _text(_("Job"), _JOB_LENGTH, {"list": "dc-job-names"})
    node = _text(_("Node"), 100, {"list": "dc-node-names"})
    trigger = _any_of(_("Trigger"), Run.Trigger.choices)
    backfill = _id(label=_("Backfill"))
    queue = _text(_("Queue"), 50)
    target = _text(_("Command, program or task"), 255)
    failure = _text(_("Error type"), 100)
    since = ZonedDateTimeField(label=_("Scheduled or due from"), required=False, has_picker=True)
    until = ZonedDateTimeField(
        label=_("Scheduled or due until"), required=False, is_end=True, has_picker=True
    )
    days = forms.IntegerField(
        label=_("Finished within (days)"), required=False, min_value=1, max_value=10_000
    )
    due = _any_of(_("Due"), [("now", _("now")), ("later", _("later")), ("any", _("now or later"))])
    silenced = _any_of(_("Silenced"), [("no", _("no"))])
    sort = optional_choice([("", ""), ("oldest", "oldest")], widget=forms.HiddenInput)
    before = _id(widget=forms.HiddenInput)
    after = _id(min_value=0, widget=forms.HiddenInput)
    top = _id(min_value=0, widget=forms.HiddenInput)

    def clean_schedule_key(self) -> int | None:
        key = self.cleaned_data["schedule_key"]
        if key and (pk := id_of_key(key)) is None:
            raise _unknown_key(key)
        return pk if key else None

    def clean(self) -> None:
        ids = {self.cleaned_data.get(name) for name in _SCHEDULE_FIELDS} - {None}
        if len(ids) > 1:
            name = "schedule_key" if self.cleaned_data.get("schedule_key") else "schedule_id"
            self.add_error(name, _("The filters name different schedules."))
        self._schedule_id = ids.pop() if ids else None

    def selected_id(self) -> int | None:
        return None if any(map(self.has_error, _SCHEDULE_FIELDS)) else self._schedule_id

    def _describe(self, name: str) -> tuple[str, str]:
        if name == "schedule_id" and (pk := self.selected_id()):
            return gettext("Schedule"), with_id(name_in_history(pk), pk)
        return super()._describe(name)

    def selection_errors(
        self, also_allowed: Collection[str] = (), *, is_filter_required: bool = False
    ) -> list[tuple[str, str]]:
        """Also reject a number that is one schedule's id and another's key.

        A list page treats such a number as the id, but an action must not guess.
        """
        errors = super().selection_errors(also_allowed, is_filter_required=is_filter_required)
        value = self.data.get("schedule", "").strip()
        if not errors and value and id_of_key(value) not in (None, self._schedule_id):
            message = gettext(
                "“%s” is the ID of one schedule and the key of another. "
                "Use schedule_id or schedule_key."
            )
            return [("schedule", message % value)]
        return errors

    def clean_node(self) -> list[UUID] | None:
        """Resolve a node's id, name or label to a list of ids.

        A name can match several ids, because a restarted node keeps its name but gets a new id.
        """
        value = self.cleaned_data["node"]
        if not value:
            return None
        if value == NO_NODE:
            return []
        try:
            return [UUID(value)]
        except ValueError:
            nodes = Node.objects.filter(name__in=[value, value.rpartition(" ")[0]]).only("name")
            ids = [
                node.pk for node in nodes if value.lower() in (node.name.lower(), str(node).lower())
            ]
        if not ids:
            raise ValidationError(
                _("No node is named “%(name)s”. For a node that stopped long ago, enter its id."),
                params={"name": value},
            )
        return ids

    def search(self) -> RunSearch:
        """Return the search that the valid form describes."""
        data, shared = self.cleaned_data, self.shared()
        return RunSearch(
            text=data["q"],
            states=data["state"],
            schedule_id=self._schedule_id,
            nodes=data["node"],
            trigger=data["trigger"],
            job=registry.resolve_task_path(data["job"]),
            target=data["target"],
            backfill_id=data["backfill"],
            queue=data["queue"],
            failure=data["failure"],
            since=data["since"],
            until=data["until"],
            days=data["days"],
            due=data["due"],
            needs_attention=bool(data["silenced"]),
            of_schedules=owners_of_runs(**shared),
        )

    def runs(self) -> RunQuerySet:
        """Return the runs for a bulk action. Unlike ``page()``, this has no scan limit."""
        return self.search().actionable()

    def runs_to_cancel(self) -> RunQuerySet:
        """Return the matching runs for a bulk cancellation.

        A filter with ``until`` but no ``since`` is meant to clear out old runs. It therefore spares
        runs that have an old scheduled time but became due later, such as new manual runs.
        """
        search = self.search()
        is_clean_up = search.until is not None and search.since is None
        return self.runs().filter(due_at__lte=search.until) if is_clean_up else self.runs()

    def page(self, size: int | None = None) -> RunListPage:
        """Return the requested page, with its rows newest first."""
        before, after, top = (self.cleaned_data[name] for name in ("before", "after", "top"))
        is_last = self.cleaned_data["sort"] == "oldest" and before is None and after is None
        return self.search().page(before=before, after=after, top=top, is_last=is_last, size=size)


class TimelineFilters(forms.Form):
    """The timeline's time range and grouping."""

    LENGTHS = {
        "15m": timedelta(minutes=15),
        "1h": timedelta(hours=1),
        "6h": timedelta(hours=6),
        "24h": timedelta(hours=24),
    }

    by = optional_choice([("node", _("Nodes")), ("schedule", _("Schedules"))], label=_("Group by"))
    zoom = optional_choice(
        [("15m", _("15 min")), ("1h", _("1 h")), ("6h", _("6 h")), ("24h", _("24 h"))],
        label=_("Time range"),
    )
    until = ZonedDateTimeField(label=_("Until"), required=False)
    page = forms.IntegerField(label=_("Page"), required=False, min_value=1, max_value=100_000)

    def clean_by(self) -> str:
        return self.cleaned_data["by"] or "node"

    def clean_zoom(self) -> str:
        return self.cleaned_data["zoom"] or "1h"


class CalendarFilters(OneScheduleFilters):
    """The heatmap's optional schedule filter."""

    def clean_schedule(self) -> Schedule | None:
        """Resolve a schedule id or key."""
        value = self.cleaned_data["schedule"]
        if not value:
            return None
        schedule = Schedule.objects.filter(pk=_find_id(value) or 0).first()
        if schedule is None:
            raise _unknown_key(value)
        return schedule

    def selected_id(self) -> int | None:
        schedule = self.cleaned_data.get("schedule")
        return schedule.pk if schedule else None


class ScheduleFilters(SharedFilters):
    """Filters and ordering for schedules, as used by the HTTP API.

    ``q`` is matched as one phrase; ``ScheduleListFilters`` matches its words separately.
    """

    STATES = (
        *Schedule.State.choices,
        ("failing", pgettext_lazy("state", "failing")),
        ("unacknowledged", _("failing, not acknowledged")),
        ("overdue", pgettext_lazy("state", "overdue")),
        ("blocked", pgettext_lazy("state", "blocked")),
        ("never", _("never ran")),
    )
    VERDICT_STATES: tuple[str, ...] = (Incident.Problem.BLOCKED,)
    # Which schedules are blocked or overdue. The list page sets this to the cached result that its
    # rows show, so that the state filter agrees with them. If None, it is computed when needed.
    verdicts: Verdicts | None = None
    EXACT_FIELDS = ("exact_job", "schedule_id", "schedule_key")
    LINKED_FIELDS = EXACT_FIELDS
    FILTER_FIELDS = ("q", "state", "job", *EXACT_FIELDS, *SHARED_FILTERS, "queue", "node")
    field_order = FILTER_FIELDS
    ORDERS: ClassVar[dict[str, tuple[Any, ...]]] = {
        "": ("name", "pk"),
        "next": (F("next_run_at").asc(nulls_last=True), "pk"),
    }

    q = _text(
        _("Search"),
        200,
        {
            "type": "search",
            "placeholder": _("Name, key, job, tags, owner or notes"),
            "data-dc-key": "/",
        },
    )
    state = _any_of(_("State"), STATES)
    job = _text(_("Job"), _JOB_LENGTH, {"placeholder": _("Part of the name")})
    exact_job = _text(_("Full job name"), _JOB_LENGTH)
    queue = _text(_("Queue"), 50)
    node = _text(_("Last node"), 100)
    sort = optional_choice([(name, name) for name in ORDERS], widget=forms.HiddenInput)
    page = forms.IntegerField(
        required=False, min_value=1, max_value=100_000, widget=forms.HiddenInput
    )

    def schedules(self) -> ScheduleQuerySet:
        """Return the schedules that match the valid form, in the selected order."""
        matches = self._matching(text=self.cleaned_data["q"])
        return matches.order_by(*self.ORDERS[self.cleaned_data["sort"]])

    def _matching(self, text: str = "") -> ScheduleQuerySet:
        data = self.cleaned_data
        is_verdict = data["state"] in self.VERDICT_STATES
        schedules = schedules_matching(
            text=text,
            state="" if is_verdict else data["state"],
            queue=data["queue"],
            job=data["job"],
            node=data["node"],
            **self.shared(),
            **{name: data[name] for name in self.EXACT_FIELDS},
        )
        if is_verdict:
            ids = (self.verdicts or classify_schedules(read_membership())).ids(data["state"])
            schedules = schedules.filter(pk__in=inline_ids(ids))
        return schedules

    def query(self, **overrides: str) -> str:
        """Return the valid form as a query string, without the page number."""
        names = (*self.FILTER_FIELDS, "sort")
        data = self.cleaned_data | overrides
        return urlencode({name: data[name] for name in names if data[name]})


class ScheduleListFilters(ScheduleFilters):
    """The filters of the schedule list and its bulk actions. ``q`` is a search by words."""

    VERDICT_STATES = (Incident.Problem.BLOCKED, Incident.Problem.OVERDUE)

    def schedules(self) -> ScheduleQuerySet:
        text, sort = self.cleaned_data["q"], self.cleaned_data["sort"]
        first = [schedule_search.relevance(text)] if text and not sort else []
        matches = self._matching().filter(schedule_search.search_condition(text))
        return matches.order_by(*first, *self.ORDERS[sort])

    def searched_tag(self) -> dict[str, str] | None:
        """If the search text is a tag, return its name and a query string that filters by it."""
        data = self.cleaned_data
        tag = "" if data["tag"] else schedule_search.searched_tag(data["q"])
        return {"name": tag, "query": f"?{self.query(q='', tag=tag)}"} if tag else None


class LogFilters(forms.Form):
    """Filters for a run's output. ``since`` and ``before`` are line numbers."""

    level = forms.ChoiceField(
        label=_("Level"),
        required=False,
        choices=[("", _("all")), *((level, level.upper()) for level in output_lines.LEVELS[1:])],
    )
    find = _text(_("Text"), 200)
    attempt = forms.IntegerField(required=False, widget=forms.HiddenInput)
    since = forms.IntegerField(required=False, min_value=0, widget=forms.HiddenInput)
    before = forms.IntegerField(required=False, min_value=0, widget=forms.HiddenInput)


class PagedFilters(ListFilters):
    """Base filters for a newest-first list. ``before`` is the pagination cursor (an id)."""

    before = _id(widget=forms.HiddenInput)

    def matching(self) -> QuerySet[Any]:
        """Return the objects that match the valid form, newest first."""
        raise NotImplementedError


class AuditFilters(PagedFilters):
    MAIN_FIELDS = ("object", "verb", "since", "until")

    actor = _text(_("User"), 150)
    verb = _any_of(pgettext_lazy("audit", "Action"), AuditEntry.Verb.choices)
    object = _text(_("Object"), 200)
    via = _any_of(_("Source"), AuditEntry.Via.choices)
    since = ZonedDateTimeField(label=_("From"), required=False, has_picker=True)
    until = ZonedDateTimeField(label=_("Until"), required=False, is_end=True, has_picker=True)

    def matching(self) -> QuerySet[AuditEntry]:
        data = self.cleaned_data
        return audit.entries_matching(
            actor=data["actor"],
            verb=data["verb"],
            via=data["via"],
            target=data["object"],
            since=data["since"],
            until=data["until"],
        )


class NotificationFilters(OneScheduleFilters, PagedFilters):
    MAIN_FIELDS = ("schedule", "state")

    schedule = forms.CharField(
        label=_("Schedule"),
        required=False,
        max_length=100,
        widget=_ScheduleInput(attrs={"data-dc-key": "/"}),
    )
    run = _id(label=pgettext_lazy("noun", "Run"))
    recipient = _text(_("Recipient"), 320)
    event = _any_of(_("Event"), [*Notification.Event.choices, *Incident.Problem.choices])
    state = _any_of(_("State"), Notification.State.choices)

    def matching(self) -> QuerySet[Notification]:
        data = self.cleaned_data
        notifications = Notification.objects.order_by("-pk")
        if data["schedule"] is not None:
            # Filter on the id column instead of the relation, because notifications outlive their
            # schedule.
            notifications = notifications.filter(Exact(F("schedule_id"), data["schedule"]))
        if data["run"] is not None:
            notifications = notifications.filter(facts__run=data["run"])
        if recipient := data["recipient"]:
            notifications = notifications.filter(recipient__iexact=recipient)
        if data["event"]:
            notifications = notifications.of_kind(data["event"])
        return notifications.in_state(data["state"]) if data["state"] else notifications


def _find_id(value: str) -> int | None:
    """Return the id of the schedule with this id or key, or None.

    A number can be one schedule's id and another's key. It is read as the id if that schedule or
    any of its runs still exists. A number that is not a key is always returned as an id.
    """
    by_key = id_of_key(value)
    if not (value.isascii() and value.isdigit()):
        return by_key
    pk = min(int(value), _MAX_ID)
    users = (Schedule.objects.filter(pk=pk), Run.objects.filter(Exact(F("schedule_id"), pk)))
    return pk if by_key is None or any(rows.exists() for rows in users) else by_key


def _unknown_key(key: str) -> ValidationError:
    return ValidationError(_("No schedule has the key “%(key)s”."), params={"key": key})


class RunListFilters(RunFilters):
    """The run list's filters. Its exports and bulk actions use them too, to match what it shows."""

    LINKED_FIELDS = (*RunFilters.LINKED_FIELDS, "finished_since", "finished_until")

    finished_since = ZonedDateTimeField(label=_("Finished from"), required=False)
    finished_until = ZonedDateTimeField(label=_("Finished until"), required=False, is_end=True)
    tasks = optional_choice(
        [
            ("", _("automatic")),
            ("all", _("show all")),
            ("failed", _("only failed and lost")),
            ("none", _("hide all")),
        ],
        label=_("Tasks"),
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
        is_all = self.cleaned_data.get("tasks") == "all"
        return dataclasses.replace(
            search,
            task_states=self._task_states(search),
            with_awaited=is_all,
            finished_since=self.cleaned_data["finished_since"],
            finished_until=self.cleaned_data["finished_until"],
        )

    def _task_states(self, search: RunSearch) -> tuple[str, ...] | None:
        """Return the states in which tasks are listed, or None if the filters ask for them."""
        choice = self.cleaned_data.get("tasks", "all")
        if choice in ("none", "failed"):
            return Run.BROKEN_STATES if choice == "failed" else ()
        is_specific = search.schedule_id or search.backfill_id or search.trigger
        is_asked = choice == "all" or workload_of(search.job) is TASKS
        if is_asked or is_specific or search.text:
            return None
        if not search.states:
            return Run.BROKEN_STATES
        others = tuple(state for state in search.states if state != Run.State.SUCCEEDED)
        return others if Run.State.SUCCEEDED in search.states else None
