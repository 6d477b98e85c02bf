"""``schedulerctl schema``."""

import json
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.exits import NOT_FOUND, Exit
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.registry import NAMES, load_subcommand
from distcron_app.queries.json_schema import JSON_VERSION, Schema, Schemas, record

HELP = gettext_lazy("Print the JSON Schema of the --json output.")
EXAMPLES = ("list", "partitions enable")

SCHEMAS: Schemas = {}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "words", nargs="*", metavar="SUBCOMMAND", help=_("Subcommand to describe (default: all).")
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    schemas = document_schemas()
    verb = " ".join(options["words"])
    if verb and verb not in schemas:
        message = _("%(verb)r has no JSON schema. Choose one of: %(verbs)s")
        raise Exit(NOT_FOUND, message % {"verb": verb, "verbs": ", ".join(schemas)})
    schema = schemas[verb] if verb else {"anyOf": list(schemas.values())}
    document = {"$schema": "https://json-schema.org/draft/2020-12/schema", **schema}
    console.out.write(json.dumps(document, indent=None if console.options.is_jsonl else 2))


def document_schemas() -> dict[str, Schema]:
    """Return the schema of every ``--json`` document, by the value of its "verb" key."""
    schemas = {}
    for name in NAMES:
        for verb, payloads in load_subcommand(name).SCHEMAS.items():
            envelope = {"version": {"const": JSON_VERSION}, "verb": {"const": verb}}
            variants = [record(envelope | payload["properties"]) for payload in payloads]
            schemas[verb] = variants[0] if len(variants) == 1 else {"anyOf": variants}
    return schemas
