"""Pause and resume a schedule."""

from typing import Any

from django.http import HttpRequest, HttpResponse

from distcron_app.operations import actions
from distcron_app.queries.documents.schedules import CHANGED_STATE, serialize_state
from distcron_app.queries.json_schema import DATETIME, INTEGER, STRING, array, record
from distcron_app.queries.monitoring.backlog import count_held
from distcron_app.transfer.upserts import log_duplicates
from distcron_app.views.api.endpoint import ActionEndpoint
from distcron_app.views.api.responses import json_response
from distcron_app.views.api.schedules import duplicate_warnings, find_schedule
from distcron_app.views.api.schemas import MISSED, optional


class PauseSchedule(ActionEndpoint):
    action = actions.PAUSE
    operation_id = "pause_schedule"
    response_schema = record(schedules=array(CHANGED_STATE))
    request_keys = {"until": DATETIME}

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        return _change_state(self, "pause", key)


class ResumeSchedule(ActionEndpoint):
    action = actions.RESUME
    operation_id = "resume_schedule"
    response_schema = optional(
        record(schedules=array(CHANGED_STATE), held_runs=INTEGER), warnings=array(STRING)
    )
    request_keys = {"missed": MISSED}

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        held = count_held([find_schedule(key).pk])
        return _change_state(self, "resume", key, held_runs=held)


def _change_state(view: ActionEndpoint, verb: str, key: str, **extra: Any) -> HttpResponse:
    batch = [find_schedule(key)]
    # Do not validate a repeated request (same Idempotency-Key) again, because its ``until`` may
    # have passed by now.
    changed = () if view.is_replay else view.perform(view.action, batch, batch).changed
    if warnings := duplicate_warnings(view, log_duplicates(changed)):
        extra["warnings"] = warnings
    state = serialize_state(find_schedule(key), bool(changed))
    return json_response(verb, schedules=[state], **extra)
