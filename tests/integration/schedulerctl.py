"""``schedulerctl`` in this process, and a node that finishes the runs it queues."""

import functools
import io
import json
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from django.core.management import call_command
from django.core.management.base import CommandError, CommandParser
from django.utils.translation import get_language
from jsonschema import Draft202012Validator, FormatChecker

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.database.connection import connection
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.locks.base import new_owner_token
from distcron_app.management.cli.subcommands.schema import document_schemas
from distcron_app.management.commands import schedulerctl
from distcron_app.models import Run

FAR = datetime(2090, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Answer:
    """A command's output and exit code."""

    code: int
    out: str
    error: str

    @property
    def data(self) -> Any:
        return json.loads(self.out)

    @property
    def lines(self) -> list[str]:
        return self.out.splitlines()


class _Command(schedulerctl.Command):
    """Reuses the parser, which takes longer to build than most subcommands take to run."""

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        return _parser(get_language(), shutil.get_terminal_size().columns)


@functools.cache
def _parser(language: str, columns: int) -> CommandParser:
    """The arguments are the cache key: the parser's text depends on them."""
    return schedulerctl.Command().create_parser("", "schedulerctl")


def ctl(*words: str, encoding: str = "utf-8") -> Answer:
    """Call the command in this process, adding any error message to stderr.

    Output from ``--json`` is validated against its schema.
    """
    raw, err = io.BytesIO(), io.StringIO()
    out = io.TextIOWrapper(raw, encoding=encoding)
    code = 0
    try:
        call_command(_Command(), *words, stdout=out, stderr=err)
    except CommandError as error:
        code = error.returncode
        err.write(str(error))
    out.flush()
    answer = Answer(code, raw.getvalue().decode(encoding), err.getvalue())
    if "--json" in words and answer.out:
        check_schema(answer.data)
    return answer


def check_schema(document: Any) -> None:
    """Raise ValidationError if the document does not match its subcommand's schema."""
    _validator(document["verb"]).validate(document)


@functools.cache
def _validator(verb: str) -> Draft202012Validator:
    return Draft202012Validator(_strict_schema(document_schemas()[verb]), format_checker=_FORMATS)


def _strict_schema(schema: Any) -> Any:
    """Return the schema with additional properties forbidden, to catch undocumented keys."""
    if isinstance(schema, list):
        return [_strict_schema(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    closed = {name: _strict_schema(each) for name, each in schema.items()}
    return closed | ({"additionalProperties": False} if "required" in schema else {})


_FORMATS = FormatChecker(formats=())


@_FORMATS.checks("date-time", raises=ValueError)
def _is_instant(text: object) -> bool:
    return datetime.fromisoformat(str(text)).tzinfo is not None


@contextmanager
def node_that_finishes(state: str, **outcome: Any) -> Iterator[None]:
    """Let a node claim each queued run and report ``state`` for it, in a thread."""
    stopping = threading.Event()
    node_id = nodes.register(Config(processes=1, threads=1))

    def work() -> None:
        try:
            while not stopping.wait(0.02):
                queued = Run.objects.queued_due().values_list("pk", flat=True)
                tokens = {pk: new_owner_token() for pk in queued}
                claimed = lifecycle.claim_queued(tokens, node_id).runs
                started = lifecycle.start(claimed, node_id)
                lifecycle.finish(
                    [
                        lifecycle.Finished(
                            run_id=run.run_id,
                            fencing_token=run.fencing_token,
                            owner_token=run.owner_token,
                            state=state,
                            finished_at=database_now(),
                            **outcome,
                        )
                        for run in claimed
                        if run.run_id in started
                    ]
                )
        finally:
            connection.close()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
