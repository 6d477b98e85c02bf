"""Act on all runs or schedules that match a filter.

A request with a ``filter`` only counts. A request with the returned ``cursor`` works on the counted
objects for a few seconds, and returns the cursor for the rest.
"""

import uuid
from functools import partial
from typing import Any, ClassVar

from django.core import signing
from django.http import HttpRequest, HttpResponse, QueryDict
from django.utils.translation import gettext as _

from distcron_app.forms.actions import action_form
from distcron_app.forms.filters import RunFilters, ScheduleFilters
from distcron_app.models import Run
from distcron_app.operations import actions, selections
from distcron_app.operations.batches import Batch
from distcron_app.queries.json_schema import COUNT, DATETIME, STRING, array, iso, nullable, record
from distcron_app.queries.selections import (
    BATCH,
    REASON_COUNTS,
    Counts,
    count_jobs,
    count_pause_reasons,
)
from distcron_app.transfer.upserts import log_duplicates
from distcron_app.views.api.endpoint import ActionEndpoint
from distcron_app.views.api.responses import Problem, invalid_input, json_response
from distcron_app.views.api.schedules import duplicate_warnings
from distcron_app.views.api.schemas import MISSED, REASON_EXAMPLE, Operation, form_schema, optional


class _BulkEndpoint(ActionEndpoint):
    is_atomic = False
    action: ClassVar[actions.BulkAction[..., Any]]
    verb: ClassVar[str]
    filters: ClassVar[type[RunFilters | ScheduleFilters]]
    response_schema = optional(
        record(BATCH["properties"], cursor=nullable(STRING)),
        pause_reasons=REASON_COUNTS,
        warnings=array(STRING),
        jobs=array(record(job=STRING, count=COUNT)),
        period=record(since=nullable(DATETIME), until=nullable(DATETIME)),
    )

    @classmethod
    def describe(cls) -> list[Operation]:
        filters = form_schema(cls.filters)
        for name in cls.filters.VIEW_FIELDS:
            filters["properties"].pop(name, None)
        body = optional(cls.body_schema(), filter=filters, cursor=STRING)
        example = {"filter": {"key_prefix": "digest-"}, **REASON_EXAMPLE}
        return [Operation("POST", f"bulk_{cls.verb}", cls.response_schema, body, example)]

    def post(self, request: HttpRequest) -> HttpResponse:
        self.require(self.action.view_permission)
        given, cursor = self.body.pop("filter", None), self.body.pop("cursor", None)
        options = self.valid_options(partial(action_form, self.action), ())
        extra: dict[str, Any] = {}
        if cursor is None:
            batch, extra = self.select(self._valid_filters(given))
            batch.notes |= {"filter": given, "key": uuid.uuid4().hex}
        else:
            batch = self._read_cursor(cursor, given)
            options |= {"idempotency_key": batch.notes["key"]}
            changed = selections.change(self.action, batch, options)
            resumed = changed if self.action is actions.RESUME else ()
            if warnings := duplicate_warnings(self, log_duplicates(resumed)):
                extra["warnings"] = warnings
        rest = signing.dumps(batch.form_fields(), salt=self._salt(), compress=True)
        return json_response(
            f"bulk_{self.verb}", **batch.as_json(), **extra, cursor=rest if batch.ids else None
        )

    def select(self, form: Any) -> tuple[Batch, dict[str, Any]]:
        """Return the matching objects, and extra response keys that describe them."""
        raise NotImplementedError

    def _valid_filters(self, given: Any) -> RunFilters | ScheduleFilters:
        form = self.filters(_as_query(given))
        if errors := form.selection_errors(is_filter_required=True):
            raise invalid_input(
                [
                    Problem(
                        f"filter.{name}" if name else "filter", "invalid", text, given.get(name)
                    )
                    for name, text in errors
                ]
            )
        return form

    def _read_cursor(self, cursor: Any, given: Any) -> Batch:
        try:
            batch = Batch.from_form(signing.loads(str(cursor), salt=self._salt()))
        except signing.BadSignature:
            batch = None
        if batch is None or given not in (None, batch.notes["filter"]):
            message = _("The cursor does not belong to this request. Omit it to count again.")
            raise invalid_input([Problem("cursor", "invalid", message)])
        return batch

    def _salt(self) -> str:
        return f"distcron.bulk.{self.verb}.{self.request.user.pk}"


class _RunsEndpoint(_BulkEndpoint):
    filters = RunFilters

    def select(self, form: RunFilters) -> tuple[Batch, dict[str, Any]]:
        runs = form.runs_to_cancel() if self.action is actions.CANCEL_RUN else form.runs()
        batch = selections.select_runs(self.action, runs, form.cleaned_data["due"])
        period = {name: iso(form.cleaned_data[name]) for name in ("since", "until")}
        return batch, {"jobs": _counts("job", count_jobs(batch.ids, Run)), "period": period}


class _SchedulesEndpoint(_BulkEndpoint):
    filters = ScheduleFilters

    def select(self, form: ScheduleFilters) -> tuple[Batch, dict[str, Any]]:
        schedules = form.schedules()
        batch = selections.select_schedules(schedules, form.cleaned_data["pause_reason"])
        return batch, {"jobs": _counts("job", count_jobs(batch.ids))}


class RetryRuns(_RunsEndpoint):
    action, verb = actions.RETRY_RUN, "retry"


class CancelRuns(_RunsEndpoint):
    action, verb = actions.CANCEL_RUN, "cancel"


class PauseSchedules(_SchedulesEndpoint):
    action, verb = actions.PAUSE, "pause"
    request_keys = {"until": DATETIME}


class ResumeSchedules(_SchedulesEndpoint):
    action, verb = actions.RESUME, "resume"
    request_keys = {"missed": MISSED}

    def select(self, form: ScheduleFilters) -> tuple[Batch, dict[str, Any]]:
        batch, extra = super().select(form)
        return batch, extra | {"pause_reasons": _counts("reason", count_pause_reasons(batch.ids))}


def _counts(name: str, counts: Counts) -> list[dict[str, Any]]:
    return [{name: value, "count": count} for value, count in counts]


def _as_query(given: Any) -> QueryDict:
    """Convert the JSON filter to a list page's query string.

    A null or an empty list becomes a blank value.
    """
    if not isinstance(given, dict):
        message = _("Send an object with at least one filter.")
        raise invalid_input(
            [Problem("filter", "required" if given is None else "invalid", message, given)]
        )
    query = QueryDict(mutable=True)
    for name, value in given.items():
        values = value if isinstance(value, list) and value else [value]
        query.setlist(name, [str(each) if type(each) in (str, int) else "" for each in values])
    return query
