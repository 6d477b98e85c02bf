"""Preview, start, read and cancel backfills."""

from typing import Any

from django.http import HttpRequest, HttpResponse

from distcron_app.errors import InvalidBackfill
from distcron_app.models import Backfill
from distcron_app.operations import actions
from distcron_app.operations.backfill_document import BACKFILL_PLAN, serialize_plan
from distcron_app.operations.backfills import plan_backfill
from distcron_app.queries.documents.backfills import BACKFILL, serialize_backfill
from distcron_app.queries.json_schema import BOOLEAN, COUNT, nullable, record
from distcron_app.views.api.endpoint import ActionEndpoint, Endpoint
from distcron_app.views.api.forms import BackfillBody
from distcron_app.views.api.responses import Problem, invalid_input, json_response
from distcron_app.views.api.schedules import find_schedule
from distcron_app.views.api.schemas import REASON_EXAMPLE
from distcron_app.views.lookups import backfill_or_404


class BackfillSchedule(ActionEndpoint):
    action = actions.BACKFILL
    operation_id = "backfill_schedule"
    response_schema = record(dry_run=BOOLEAN, plan=BACKFILL_PLAN, backfill=nullable(BACKFILL))
    form = BackfillBody
    example = {
        **REASON_EXAMPLE,
        "first_at": "2025-06-01T00:00:00Z",
        "last_at": "2025-06-04T00:00:00Z",
    }

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        schedule = find_schedule(key)
        self.action.check(request.user, schedule)
        options = self.valid_options(BackfillBody, [schedule])
        dry_run = options.pop("dry_run")
        self.action.check(request.user, schedule, **options)
        try:
            plan = plan_backfill(schedule, options["request"])
        except InvalidBackfill as error:
            problem = Problem(error.field, "invalid", error.problem, self.body.get(error.field))
            raise invalid_input([problem]) from None
        backfill = None if dry_run else _serialize(self.action.perform(schedule, **options))
        return json_response(
            "backfill", dry_run=dry_run, plan=serialize_plan(schedule, plan), backfill=backfill
        )


class BackfillDetail(Endpoint):
    permission = "view_run"
    operation_id = "get_backfill"
    response_schema = record(backfill=BACKFILL)

    def get(self, request: HttpRequest, backfill_id: int) -> HttpResponse:
        return json_response("backfills show", backfill=_serialize(backfill_or_404(backfill_id)))


class CancelBackfill(ActionEndpoint):
    action = actions.CANCEL_BACKFILL
    operation_id = "cancel_backfill"
    response_schema = record(backfill=BACKFILL, cancelled=COUNT, asked=COUNT)

    def post(self, request: HttpRequest, backfill_id: int) -> HttpResponse:
        result = self.perform(self.action, backfill_or_404(backfill_id))
        return json_response(
            "backfills cancel",
            backfill=_serialize(backfill_or_404(backfill_id)),
            cancelled=result.cancelled,
            asked=result.asked,
        )


def _serialize(backfill: Backfill) -> dict[str, Any]:
    return serialize_backfill(backfill, backfill.progress())
