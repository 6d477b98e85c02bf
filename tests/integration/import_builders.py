"""Helpers for the tests of the import commands."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connection

from distcron_app.models import Schedule
from tests.integration.schedulerctl import ctl

# The ways in which editors and operating systems save the same text.
SAVED_FORMS = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "trailing-spaces": lambda text: text.replace("\n", "  \n").encode(),
    "no-final-newline": lambda text: text.rstrip().encode(),
}
# These forms are refused. They are meant for a text with Cyrillic letters.
OTHER_ENCODINGS = {
    "utf-16": lambda text: text.encode("utf-16"),
    "utf-16-without-bom": lambda text: text.encode("utf-16-le"),
    "windows-1251": lambda text: text.encode("cp1251"),
}


def run_import(*words):
    """Run an import, after checking that its dry run writes nothing and predicts the result."""
    before = list(Schedule.objects.values())
    dry = ctl(*words, "--json", "--dry-run")
    assert list(Schedule.objects.values()) == before
    real = ctl(*words, "--json", "--yes")
    assert dry.code == real.code
    if real.out:
        assert dry.data | {"dry_run": False} == real.data
    return real


def import_file(verb, path, content, *flags):
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return run_import(verb, str(path), *flags)


def outcomes(answer):
    return [(entry["outcome"], entry["key"]) for entry in answer.data["schedules"]]


def report(answer):
    """Return all problems, notes and messages as one text."""
    entries = answer.data["schedules"] if answer.out else []
    texts = [text for entry in entries for text in entry["problems"] + entry["notes"]]
    return " ".join([*texts, answer.error])


@contextmanager
def tables_of(*models: Any) -> Iterator[None]:
    """Create another package's tables, with only the columns that the importer reads."""
    with connection.schema_editor() as editor:
        for model in models:
            editor.create_model(model)
    try:
        yield
    finally:
        with connection.schema_editor() as editor:
            for model in models:
                editor.delete_model(model)
