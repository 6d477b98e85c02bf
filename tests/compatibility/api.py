"""Describe the public API as lines of text. A compatible change only adds lines."""

import argparse
import dataclasses
import importlib
import inspect
import pkgutil
import re
import tomllib
from pathlib import Path

from django.apps import apps
from django.core.management import load_command_class

import distcron_app
from distcron_app import compat, errors, schedules, testing, urls
from distcron_app.conf import Config
from distcron_app.jobs.definitions import Options
from distcron_app.management.cli import exits
from distcron_app.management.cli.subcommands.schema import document_schemas
from distcron_app.scheduler.logging import console
from distcron_app.views.api import openapi

# Signatures and members of these are compared too, not only their names.
DOCUMENTED = [
    *(f"distcron_app.{name}" for name in distcron_app.__all__ if name != "__version__"),
    *(f"distcron_app.errors.{name}" for name in errors.__all__),
    *(f"distcron_app.schedules.{name}" for name in schedules.__all__),
    *(f"distcron_app.testing.{name}" for name in testing.__all__),
    "distcron_app.forms.CronField.__init__",
    "distcron_app.schedules.Entry.__init__",
    "distcron_app.jobs.builtin.management_command",
    "distcron_app.jobs.builtin.shell_command",
    "distcron_app.locks.Held",
    "distcron_app.locks.lock",
]


def describe_api():
    parts = (exports, signatures, options, models, commands, exit_codes, routes, http_api, events)
    return {line for part in (*parts, identifiers) for line in part()}


def exports():
    names = [each.name for each in pkgutil.iter_modules(distcron_app.__path__, "distcron_app.")]
    names += [f"distcron_app.{name}" for name in compat.MOVED_MODULES]
    for module in map(importlib.import_module, ["distcron_app", *names]):
        for name in getattr(module, "__all__", ()):
            if hasattr(module, name):
                yield f"import {module.__name__}.{name}"


def signatures():
    for path in DOCUMENTED:
        value = pkgutil.resolve_name(path)
        if not inspect.isclass(value):
            yield from parameters(path, value)
        elif issubclass(value, BaseException):
            # Retry policies store exceptions by module and name.
            for base in value.__mro__[:-2]:
                yield f"exception {path} {base.__module__}.{base.__name__}"
            if inspect.isfunction(value.__init__):
                yield from parameters(path, value)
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
    own = {flag for action in parser._actions for flag in action.option_strings}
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
            yield f"exit {name} {value}"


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
    for route in urls.urlpatterns:
        # A converter may be replaced by one that accepts more.
        pattern = re.sub(r"<\w+:", "<", str(route.pattern))
        yield f"route {urls.app_name}:{route.name} /{pattern}"


def events():
    for _name, reporter in inspect.getmembers(console, inspect.isclass):
        yield from (f"event {name[4:]}" for name in dir(reporter) if name.startswith("_on_"))


def identifiers():
    """Yield the names that settings and monitoring use. Other tests match the pages to the code."""
    package = Path(distcron_app.__file__).parent
    for path in package.rglob("*.py"):
        yield from (f"check {id}" for id in re.findall(r'"(distcron\.[EW]\d+)"', path.read_text()))
    pages = package.parent / "docs/reference"
    for code in re.findall(r"`([a-z]+\.[a-z_]+)`", (pages / "doctor.md").read_text()):
        yield f"doctor {code}"
    metric = r"(?m)^\| `(distcron_\w+)` \| (\w+) \|([^|]*)\|"
    for name, kind, labels in re.findall(metric, (pages / "metrics.md").read_text()):
        yield f"metric {name} {kind}"
        yield from (f"metric {name} label {label}" for label in re.findall(r"`(\w+)`", labels))
    project = tomllib.loads((package.parent / "pyproject.toml").read_text())["project"]
    yield from (f"extra {name}" for name in project["optional-dependencies"])
