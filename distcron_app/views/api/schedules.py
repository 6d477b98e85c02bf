"""List, read, create, update and delete schedules."""

from collections.abc import Mapping, Sequence
from typing import Any

from django.core.exceptions import ValidationError
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.errors import TimetableError
from distcron_app.forms.actions import ActionForm
from distcron_app.lifecycle import audit
from distcron_app.models import EDITABLE_FIELDS, OVERRIDABLE_FIELDS, ChainLink, Schedule
from distcron_app.models.schedule_fields import KEPT_IF_OMITTED
from distcron_app.models.zones import zone_or_default
from distcron_app.operations import actions
from distcron_app.queries.documents.audit import AUDIT_ENTRY
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.documents.schedules import (
    OCCURRENCE,
    SCHEDULE,
    read_schedule_statuses,
    serialize_occurrence,
)
from distcron_app.queries.history.run_search import run_page, runs_matching
from distcron_app.queries.json_schema import OBJECT, STRING, Schema, array, enum, nullable, record
from distcron_app.queries.run_explanations.upcoming import upcoming_runs
from distcron_app.queries.scheduling.duplicates import Duplicate
from distcron_app.queries.scheduling.schedules import recent_changes
from distcron_app.transfer.from_code.deploy_problems import problems_of
from distcron_app.transfer.importer import COLUMNS
from distcron_app.transfer.upserts import SaveResult, upsert_schedule
from distcron_app.views.api.endpoint import Endpoint
from distcron_app.views.api.forms import ScheduleQuery
from distcron_app.views.api.responses import ApiError, Problem, invalid_input, json_response
from distcron_app.views.api.schemas import (
    Operation,
    closed_object,
    field_schema,
    form_schema,
    optional,
)
from distcron_app.views.api.validation import field_problems

_UPCOMING = 10
_RUNS = 5
_CHANGES = 5
_DUPLICATES = 20
_EXAMPLE = {"job": "billing.close_invoices", "cron": "0 2 * * *"}
# These fields appear in a schedule's ``settings``. An update may send them back, but not change
# them.
READ_ONLY_FIELDS = tuple(name for name in EDITABLE_FIELDS if name not in COLUMNS)
# The response for a stored schedule. "schedule" and "settings" are optional, because they require
# the view_schedule permission.
_STORED = optional(record(key=STRING, etag=STRING), schedule=SCHEDULE, settings=OBJECT)
SAVED = optional(_STORED, warnings=array(STRING))
UPDATED = optional(SAVED, changed=array(STRING))
SCHEDULE_DETAILS = optional(
    record(_STORED["properties"], occurrences=array(OCCURRENCE), problems=array(STRING)),
    runs=array(RUN),
    changes=array(AUDIT_ENTRY),
)


def schedule_body(*required: str) -> Schema:
    """Return the JSON Schema of the request body that creates or updates a schedule.

    ``required`` names the required properties. If it includes "key", the body is for creation.
    """
    properties = {name: _column_schema(column) for name, column in COLUMNS.items()}
    properties["job"] = STRING | {"description": "A job's name, or manage.py NAME OPTIONS."}
    properties["starts"] = array(record(event=enum(*ChainLink.Event.values), key=STRING))
    properties["reason"] = field_schema(ActionForm.base_fields["reason"])
    if "key" in required:
        properties["key"] = _column_schema(Schedule._meta.get_field("key")) | {
            "pattern": "^[-a-zA-Z0-9_]+$"
        }
        properties["paused"] = {
            "type": ["boolean", "string"],
            "description": "Create the schedule paused. A string is the reason.",
        }
    else:
        properties |= {name: {"readOnly": True} for name in READ_ONLY_FIELDS}
    return closed_object(properties, required)


def _column_schema(column: Any) -> Schema:
    if column.is_relation:
        schema: Schema = STRING | {"description": "The name of a holiday calendar."}
    else:
        schema = field_schema(column.formfield())
    if column.choices and column.blank:
        schema["enum"].append("")
    return nullable(schema) if column.null else schema


class ScheduleList(Endpoint):
    """List schedules with the dashboard's filters, or create one."""

    permission = "view_schedule"
    method_permissions = {"POST": "add_schedule"}
    form = ScheduleQuery

    @classmethod
    def describe(cls) -> list[Operation]:
        page = record(schedules=array(SCHEDULE), next=nullable(STRING))
        body, example = schedule_body("key", "job"), {"key": "nightly", **_EXAMPLE}
        return [
            Operation("GET", "list_schedules", page, form_schema(ScheduleQuery)),
            Operation("POST", "create_schedule", SAVED, body, example, status=201),
        ]

    def get(self, request: HttpRequest) -> HttpResponse:
        form = self.valid_filters(ScheduleQuery)
        number, size = form.cleaned_data["page"] or 1, form.cleaned_data["limit"]
        first, last = (number - 1) * size, number * size
        matching = form.schedules().values_list("pk", flat=True)
        ids = list(matching[first : last + 1])
        page_ids = ids[:size]
        statuses = read_schedule_statuses(
            Schedule.objects.select_related("calendar").filter(pk__in=page_ids)
        )
        statuses.sort(key=lambda status: page_ids.index(status.schedule.pk))
        return json_response(
            "list",
            schedules=SCHEDULE.serialize_all(statuses),
            next=self.url_with(page=number + 1) if len(ids) > len(page_ids) else None,
        )

    def post(self, request: HttpRequest) -> HttpResponse:
        fields = dict(self.body)
        key = fields.pop("key", None)
        if not key or not isinstance(key, str):
            code = "invalid" if key else "required"
            raise invalid_input([Problem("key", code, _("A key is required."), key)])
        notes = {} if self.is_replay else _warnings(self, _save(self, key, fields, mode="create"))
        response = _schedule_response(self, "add", find_schedule(key), status=201, **notes)
        response["Location"] = request.build_absolute_uri(f"{request.path}/{key}")
        return response


class ScheduleDetail(Endpoint):
    """Read, update or delete a schedule."""

    permission = "view_schedule"
    method_permissions = {
        "PUT": "change_schedule",
        "PATCH": "change_schedule",
        "DELETE": "delete_schedule",
    }

    @classmethod
    def describe(cls) -> list[Operation]:
        deleted = optional(record(deleted=array(STRING)), followers=array(STRING))
        return [
            Operation("GET", "get_schedule", SCHEDULE_DETAILS),
            Operation("PUT", "replace_schedule", UPDATED, schedule_body("job"), _EXAMPLE),
            Operation("PATCH", "update_schedule", UPDATED, schedule_body(), {"max_attempts": 3}),
            Operation("DELETE", "delete_schedule", deleted, form_schema(ActionForm, "reason")),
        ]

    def get(self, request: HttpRequest, key: str) -> HttpResponse:
        schedule = find_schedule(key)
        payload: dict[str, Any] = {
            "occurrences": _upcoming(schedule),
            "problems": [str(problem) for problem in problems_of(schedule)],
        }
        if self.has_perm("distcron.view_run"):
            runs = run_page(runs_matching(schedule_id=schedule.pk)).rows
            payload["runs"] = [RUN.serialize(run) for run in runs[:_RUNS]]
        if self.has_perm("distcron.view_auditentry"):
            changes = recent_changes(schedule, _CHANGES)
            payload["changes"] = AUDIT_ENTRY.serialize_all(changes)
        return _schedule_response(self, "show", schedule, **payload)

    def put(self, request: HttpRequest, key: str) -> HttpResponse:
        return self._update(key, replace=True)

    def patch(self, request: HttpRequest, key: str) -> HttpResponse:
        return self._update(key, replace=False)

    def delete(self, request: HttpRequest, key: str) -> HttpResponse:
        payload: dict[str, Any] = {}
        if not self.is_replay:
            schedule = self._lock(key)
            result = self.perform(actions.DELETE, [schedule])
            if result.followers and self.has_perm("distcron.view_schedule"):
                payload["followers"] = result.followers
            if result.protected:
                raise ApiError("protected", result.protected[0][1])
            if not result.changed:
                message = _("This schedule is defined in code, in %s. Remove it there first.")
                raise ApiError("defined_in_code", message % schedule.place_in_code)
        return json_response("delete", deleted=[key], **payload)

    def _update(self, key: str, *, replace: bool) -> HttpResponse:
        payload: dict[str, Any] = {"changed": ()}
        if not self.is_replay:
            schedule = self._lock(key)
            kept = {name: getattr(schedule, name) for name in KEPT_IF_OMITTED} if replace else {}
            fields = _writable_fields({**kept, **self.body}, schedule)
            saved = _save(self, key, fields, mode="update", replace=replace)
            payload = {"changed": saved.changed, **_warnings(self, saved)}
        return _schedule_response(self, "edit", find_schedule(key), **payload)

    def _lock(self, key: str) -> Schedule:
        """Lock the schedule's row until the transaction ends, check If-Match, and return it."""
        schedule = Schedule.objects.select_for_update().filter(pk=find_schedule(key).pk).first()
        # Compare the key again, because MySQL also finds a key that differs in case.
        if schedule is None or schedule.key != key:
            raise _not_found(key)
        header = self.request.headers.get("If-Match")
        if header is None and self.request.method == "PUT":
            message = _("Send the schedule's ETag in If-Match, or * to overwrite any version.")
            raise ApiError("precondition_required", message)
        if header is not None and not _matches(header, schedule):
            message = _("The schedule has changed. Read it again to get its current ETag.")
            raise ApiError("stale_version", message)
        return schedule


def find_schedule(key: str) -> Schedule:
    schedule = Schedule.objects.select_related("calendar").filter(key=key).first()
    if schedule is None:
        raise _not_found(key)
    return schedule


def _not_found(key: str) -> Http404:
    return Http404(_("No schedule has the key “%s”.") % key)


def _revision(schedule: Schedule) -> str:
    # Include the id, so that the ETag changes if a schedule is deleted and created again.
    return f"{schedule.pk}.{schedule.version}"


def _matches(header: str, schedule: Schedule) -> bool:
    # Accept weak and unquoted ETags: compression adds the W/ prefix, and shells drop the quotes.
    tags = {tag.strip().removeprefix("W/").strip('"') for tag in header.split(",")}
    return not tags.isdisjoint({"*", _revision(schedule)})


def _settings(schedule: Schedule) -> dict[str, Any]:
    return audit.masked(audit.snapshot(schedule))


def _writable_fields(body: Mapping[str, Any], schedule: Schedule) -> dict[str, Any]:
    """Return the body without the read-only fields whose values are unchanged.

    This lets a client send back the ``settings`` that it has read.
    """
    writable = OVERRIDABLE_FIELDS if schedule.is_in_code else COLUMNS
    fixed = {name: value for name, value in _settings(schedule).items() if name not in writable}
    if schedule.interval_anchor is None:
        # A client may send back the null ``interval_anchor`` that it has read. The field is
        # writable, but saving a null would restart the interval, so treat it as unchanged and drop
        # it.
        fixed["interval_anchor"] = None
    fields = {
        name: value for name, value in body.items() if name not in fixed or value != fixed[name]
    }
    message = _("This field is read-only. To change the state, use the pause or resume endpoint.")
    if names := [name for name in (*READ_ONLY_FIELDS, "paused") if name in fields]:
        raise invalid_input([Problem(name, "read_only", message) for name in names])
    return fields


def _save(view: Endpoint, key: str, fields: dict[str, Any], **options: Any) -> SaveResult:
    """Save a schedule as the token's user."""
    user: Any = view.request.user
    reason = fields.pop("reason", None)
    if not isinstance(reason, str | None):
        raise invalid_input([Problem("reason", "invalid", _("Must be a string."), reason)])
    try:
        return upsert_schedule(
            key,
            fields,
            reason=reason or "",
            actor=user.get_username(),
            user=user,
            via="api",
            **options,
        )
    except ValidationError as error:
        problems = field_problems(error, view.body)
        conflicts = {"unique": "already_exists", "defined_in_code": "defined_in_code"}
        raise invalid_input(problems, conflicts.get(problems[0].code, "invalid_input")) from None


def duplicate_warnings(view: Endpoint, duplicates: Sequence[Duplicate]) -> list[str]:
    """Return a warning for the first few duplicates, if the user may view other schedules."""
    may_view = view.has_perm("distcron.view_schedule")
    return [str(each) for each in duplicates[:_DUPLICATES]] if may_view else []


def _warnings(view: Endpoint, saved: SaveResult) -> dict[str, Any]:
    warnings = [saved.warning] if saved.warning else []
    warnings += duplicate_warnings(view, saved.duplicates)
    own = [each for each in saved.links if each.link.parent == saved.schedule.key]
    warnings += [str(each) for each in own if each.is_last or each.outcome == "kept"]
    return {"warnings": warnings} if warnings else {}


def _schedule_response(
    view: Endpoint, verb: str, schedule: Schedule, **payload: Any
) -> HttpResponse:
    if view.has_perm("distcron.view_schedule"):
        statuses = read_schedule_statuses(
            Schedule.objects.select_related("calendar").filter(pk=schedule.pk)
        )
        if not statuses:
            raise _not_found(schedule.key)
        payload = {
            "schedule": SCHEDULE.serialize(statuses[0]),
            "settings": _settings(schedule),
            **payload,
        }
    etag = f'"{_revision(schedule)}"'
    response = json_response(verb, key=schedule.key, etag=etag, **payload)
    response["ETag"] = etag
    return response


def _upcoming(schedule: Schedule) -> list[dict[str, Any]]:
    zone = zone_or_default(schedule.timezone)
    try:
        runs = upcoming_runs(schedule, schedule.upcoming(_UPCOMING))
        return [serialize_occurrence(schedule, run, zone) for run in runs]
    except TimetableError:
        return []
