"""Parse job arguments from ``--arg`` and ``--arguments``."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import tzinfo
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.conversion import TEXT_KINDS, Parameter
from distcron_app.management.cli.output.times import zone_for_times
from distcron_app.models import Schedule
from distcron_app.parsing.arguments import parse_argument


def merge_arguments(
    schedule: Schedule, text: str | None, named: Mapping[str, str]
) -> dict[str, Any] | None:
    """Apply ``--arguments`` (``text``) and ``--arg`` (``named``) to the schedule's arguments.

    Return None if neither was given.
    """
    if text is None and not named:
        return None
    job = registry.get(schedule.job)
    if text is not None and not named:
        return job.parse(text)
    parameters = {parameter.name: parameter for parameter in job.parameters}
    tz = zone_for_times(schedule.timezone)
    converted = {name: _convert(parameters.get(name), value, tz) for name, value in named.items()}
    if job.name == MANAGEMENT_COMMAND and not isinstance(converted.get("args"), list | None):
        message = _(
            'must be a JSON list such as ["--region", "us"]. To save options with a schedule, you '
            'can also write them in its job name: "manage.py NAME --region us".'
        )
        raise InvalidArguments(job.name, {"args": message})
    base = dict(schedule.arguments) if text is None else _json_object(job, text)
    return job.dump(base | converted)


def _json_object(job: registry.Job, text: str) -> dict[str, Any]:
    """Parse ``--arguments`` without validation, since ``--arg`` may supply missing values."""
    try:
        arguments = json.loads(text)
    except (ValueError, RecursionError):
        return job.parse(text)  # This raises an error that includes the position of the mistake.
    return arguments if isinstance(arguments, dict) else job.dump(arguments)


def _convert(parameter: Parameter | None, text: str, tz: tzinfo) -> Any:
    """Convert ``text`` to the parameter's JSON type.

    Invalid values stay strings, so that the job's validation reports them.
    """
    kind = parameter.type.kind if parameter else "json"
    if parameter and parameter.type.is_nullable and text == "null":
        return None
    if (value := parse_argument(kind, text, tz)) is not None:
        return value
    # A path goes on to the JSON parser below, because it may be given as a JSON string.
    if kind in TEXT_KINDS and kind != "Path":
        return text
    if parameter and kind == "choice":
        forms = (form for form, _member in parameter.type.choices)
        return next((form for form in forms if str(form) == text), text)
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return text
