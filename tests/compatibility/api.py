"""Describe the documented API as lines of text. A compatible change only adds lines."""

import argparse
import dataclasses
import inspect
import pkgutil
import re
import tomllib
from pathlib import Path

from django.apps import apps
from django.core.management import load_command_class

import distcron_app
from distcron_app import models as app_models
from distcron_app import urls
from distcron_app.conf import Config
from distcron_app.jobs.definitions import Options
from distcron_app.management.cli import exits
from distcron_app.management.cli.subcommands.schema import document_schemas
from distcron_app.scheduler.logging import console, event_text
from distcron_app.views.api import openapi

PACKAGE = Path(distcron_app.__file__).parent
# The names in docs/reference/python-api.md, by module. Their parameters and members count too.
CALLABLES = {
    "": """
        job cron every once after current_context JobContext ParentRun JobAttempt AttemptResult
        RetryLater GiveUp
    """,
    ".errors": """
        DistcronError RetryLater GiveUp LoggedError RunStopped RunTimedOut LeaseLost NotCommitted
        JobError InvalidArguments DuplicateJob UnknownJob StaleVersion ScheduleBusy LockError
        LockNotAcquired LockUnavailable ConfigurationError
    """,
    ".locks": "lock Held",
    ".schedules": """
        get create_or_update apply update run_once run_now pause resume delete preview
        Entry Changes InvalidEntries Preview
    """,
    ".task_backend": "enqueue_many",
    ".testing": "run_job make_context run_due run_until frozen_clock RecordingContext FrozenClock",
}
# The other paths that the manual shows, for imports, settings and URLconfs.
PATHS = """
    __version__ admin.register admin.AttemptAdmin admin.AuditEntryAdmin admin.CalendarAdmin
    admin.DashboardAdmin admin.NodeAdmin admin.RunAdmin admin.ScheduleAdmin admin.TokenAdmin
    admin.ScheduleAdmin.state_listed admin.ScheduleAdmin.runs_listed
    admin.ScheduleAdmin.has_run_permission admin.ScheduleAdmin.has_pause_permission
    admin.ScheduleAdmin.has_backfill_permission contrib.opentelemetry.OpenTelemetryMiddleware
    contrib.sentry.SentryMiddleware forms.CronField locks.cluster.ClusterConnectionFactory
    models.Node.objects.alive models.Node.objects.scheduling models.Run.scheduled_time
    signals.run_finished signals.run_lost signals.node_dead signals.schedule_paused
    task_backend.Backend tasks.execute urls.urlpatterns views.metrics.metrics views.probes.live
    views.probes.ready task_backend.Task testing.DummyBackend testing.ImmediateBackend
"""


def describe_api():
    parts = (names, signatures, options, models, commands, exit_codes, routes, http_api, events)
    return {line for part in (*parts, identifiers) for line in part()}


def documented_api():
    """Return the lines of ``describe_api()`` without the members and routes that no page shows."""
    pages = [PACKAGE.parent / "README.md"]
    for directory in ("docs", "docs/how-to", "docs/reference"):
        pages += (PACKAGE.parent / directory).glob("*.md")
    manual = "\n".join(page.read_text(encoding="utf-8") for page in pages)
    code = " ".join(re.findall(r"```.*?```|`[^`]+`", manual, re.DOTALL))
    reference = (PACKAGE.parent / "docs/reference/python-api.md").read_text(encoding="utf-8")
    words = set(re.findall(r"\w+", " ".join(re.findall(r"`[^`\n]+`", reference))))

    def is_shown(line):
        kind, subject, *_details = line.split()
        if kind in ("member", "parameter"):
            return subject.rpartition(".")[2] in {*words, "__init__"}
        if kind == "route":
            path = re.sub(r"<\w+>", "[^/ ]+", subject.removeprefix("/"))
            return re.search(f"(cron/|CRON/|`/?){path}", code)
        return True

    return set(filter(is_shown, describe_api()))


def callables():
    for module, listed in CALLABLES.items():
        yield from (f"distcron_app{module}.{name}" for name in listed.split())


def names():
    for path in (*callables(), *(f"distcron_app.{path}" for path in PATHS.split())):
        pkgutil.resolve_name(path)
        yield f"import {path}"


def signatures():
    yield from signature("distcron_app.forms.CronField.__init__")
    yield from signature("distcron_app.schedules.Entry.__init__")
    for path in callables():
        yield from signature(path)


def signature(path):
    value = pkgutil.resolve_name(path)
    if not inspect.isclass(value):
        yield from parameters(path, value)
    elif issubclass(value, BaseException):
        # Retry policies store exceptions by module and name.
        for base in value.__mro__[:-2]:
            yield f"exception {path} {base.__module__}.{base.__name__}"
        if value.__name__ in ("RetryLater", "InvalidArguments", "LeaseLost"):
            yield from parameters(path, value)  # The manual shows only these constructors.
    else:
        for name in {*dir(value), *inspect.get_annotations(value)}:
            if not name.startswith("_"):
                yield f"member {path}.{name}"
                if inspect.isfunction(member := getattr(value, name, None)):
                    yield from parameters(f"{path}.{name}", member)


def parameters(path, function):
    required = []
    for position, parameter in enumerate(inspect.signature(function).parameters.values()):
        yield f"parameter {path} {parameter.name}"
        if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD:
            yield f"parameter {path} {parameter.name} at {position}"
        is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if parameter.default is parameter.empty and not is_variadic:
            required.append(parameter.name)
    yield f"parameter {path} requires ({', '.join(required)})"


def options():
    yield from (f"setting {field.name.upper()}" for field in dataclasses.fields(Config))
    yield from (f"option {name}" for name in Options.__annotations__)


def models():
    for model in apps.get_app_config("distcron").get_models():
        meta, prefix = model._meta, f"model {model.__name__}"
        yield f"{prefix} table {meta.db_table}"
        if hasattr(app_models, model.__name__):
            yield f"import distcron_app.models.{model.__name__}"
        for permission in (*meta.default_permissions, *dict(meta.permissions)):
            yield f"{prefix} permission {permission}"
        for field in meta.get_fields():
            yield f"{prefix}.{field.name}"
            for value, _label in getattr(field, "choices", None) or ():
                yield f"{prefix}.{field.name} choice {value!r}"


def commands():
    for name in ("locked", "runscheduler", "schedulerctl"):
        parser = load_command_class("distcron_app", name).create_parser("manage.py", name)
        yield from flags(f"command {name}", parser)
    for verb, schema in document_schemas().items():
        yield from json_keys(f"json {verb} ", schema)


def flags(prefix, parser, inherited=frozenset()):
    yield prefix
    shown = [action for action in parser._actions if action.help != argparse.SUPPRESS]
    own = {flag for action in shown for flag in action.option_strings}
    yield from (f"{prefix} {flag}" for flag in own - inherited)
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                yield from flags(f"{prefix} {name}", subparser, own | inherited)


def json_keys(prefix, schema):
    for name, value in schema.get("properties", {}).items():
        yield f"{prefix}.{name}"
        yield from json_keys(f"{prefix}.{name}", value)
    for alternative in schema.get("anyOf", ()):
        yield from json_keys(prefix, alternative)
    if "items" in schema:
        yield from json_keys(f"{prefix}[]", schema["items"])


def exit_codes():
    for name, value in vars(exits).items():
        if name.isupper() and isinstance(value, int):
            yield f"exit {value}"


def http_api():
    document = openapi._document("")
    for name, schema in document["components"]["schemas"].items():
        yield from json_keys(f"http {name} ", schema)
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            prefix = f"http {method.upper()} {path}"
            yield from (f"{prefix} {each['in']} {each['name']}" for each in operation["parameters"])
            bodies = {"request": operation.get("requestBody"), **operation["responses"]}
            for name, body in bodies.items():
                if body:
                    yield f"{prefix} {name}"
                    schema = body["content"]["application/json"]["schema"]
                    yield from json_keys(f"{prefix} {name} ", schema)


def routes():
    yield f"namespace {urls.app_name}"
    for route in urls.urlpatterns:
        # A converter may be replaced by one that accepts more.
        pattern = re.sub(r"<\w+:", "<", str(route.pattern))
        yield f"route /{pattern}"


def events():
    for _name, reporter in inspect.getmembers(console, inspect.isclass):
        yield from (f"event {name[4:]}" for name in dir(reporter) if name.startswith("_on_"))
    for table in event_text._MESSAGES, event_text._FIELD_MESSAGES, event_text._SCHEDULE_MESSAGES:
        yield from (f"event {name}" for name in table)


def identifiers():
    """Yield the names that settings and monitoring use. Other tests match the pages to the code."""
    for path in PACKAGE.rglob("*.py"):
        yield from (f"check {id}" for id in re.findall(r'"(distcron\.[EW]\d+)"', path.read_text()))
    pages = PACKAGE.parent / "docs/reference"
    for code in re.findall(r"`([a-z]+\.[a-z_]+)`", (pages / "doctor.md").read_text()):
        yield f"doctor {code}"
    metric = r"(?m)^\| `(distcron_\w+)` \| (\w+) \|([^|]*)\|"
    for name, kind, labels in re.findall(metric, (pages / "metrics.md").read_text()):
        yield f"metric {name} {kind}"
        yield from (f"metric {name} label {label}" for label in re.findall(r"`(\w+)`", labels))
    project = tomllib.loads((PACKAGE.parent / "pyproject.toml").read_text())["project"]
    yield from (f"extra {name}" for name in project["optional-dependencies"])
