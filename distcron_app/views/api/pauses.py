"""Pause and resume a schedule."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse

from distcron_app.operations import actions
from distcron_app.queries.documents.schedules import CHANGED_STATE, serialize_state
from distcron_app.queries.json_schema import DATETIME, INTEGER, array, record
from distcron_app.queries.monitoring.backlog import count_held
from distcron_app.views.api.endpoint import ActionEndpoint
from distcron_app.views.api.responses import json_response
from distcron_app.views.api.schedules import find_schedule
from distcron_app.views.api.schemas import MISSED


class PauseSchedule(ActionEndpoint):
    action = actions.PAUSE
    ignores_query = True
    operation_id = "pause_schedule"
    response_schema = record(schedules=array(CHANGED_STATE))
    request_keys = {"until": DATETIME}

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        return _change_state(self, "pause", key)


class ResumeSchedule(ActionEndpoint):
    action = actions.RESUME
    ignores_query = True
    operation_id = "resume_schedule"
    response_schema = record(schedules=array(CHANGED_STATE), held_runs=INTEGER)
    request_keys = {"missed": MISSED}

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        held = count_held([find_schedule(key).pk])
        return _change_state(self, "resume", key, held_runs=held)


def _change_state(view: ActionEndpoint, verb: str, key: str, **extra: int) -> HttpResponse:
    batch = [find_schedule(key)]
    # Do not validate a repeated request (same Idempotency-Key) again, because its ``until`` may
    # have passed by now.
    changed = not view.is_replay and bool(view.perform(view.action, batch, batch).changed)
    return json_response(verb, schedules=[serialize_state(find_schedule(key), changed)], **extra)
