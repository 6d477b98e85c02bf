"""Streaming CSV and JSON exports of the filtered run list, with secrets masked."""

import csv
import json
from collections.abc import AsyncIterator, Iterable, Iterator
from datetime import datetime
from itertools import chain, islice
from typing import Any, ClassVar

from asgiref.sync import sync_to_async
from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponseBase, StreamingHttpResponse

from distcron_app.forms.filters import RunListFilters
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import shown_to
from distcron_app.models import Run
from distcron_app.queries.history.run_search import PAGE_SIZE
from distcron_app.queries.json_schema import iso
from distcron_app.queries.run_explanations.states import node_name
from distcron_app.views.page import Page

MAX_EXPORT_ROWS = 10_000
# Spreadsheets execute cells that start with these characters as formulas.
_FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")


class RunsExport(Page):
    """Export up to ``MAX_EXPORT_ROWS`` matching runs, newest first."""

    permission = "view_run"
    section = "runs"
    content_type: ClassVar[str]
    extension: ClassVar[str]

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponseBase:
        form = RunListFilters(request.GET)
        if not form.is_valid():
            return self.render_page("distcron_app/export_error.html", {"form": form}, status=400)
        # Read page by page, so that no cursor stays open during a slow download.
        runs = chain.from_iterable(form.search().all_pages())
        records = _records(request, islice(runs, MAX_EXPORT_ROWS))
        # The first page is read now, while a database error can still become an error page.
        lines = self.lines(chain(list(islice(records, 1)), records))
        return StreamingHttpResponse(
            _async_chunks(lines) if isinstance(request, ASGIRequest) else lines,
            content_type=self.content_type,
            headers={"Content-Disposition": f'attachment; filename="runs.{self.extension}"'},
        )

    def lines(self, runs: Iterable[dict[str, Any]]) -> Iterator[str]:
        """Yield the text of the file."""
        raise NotImplementedError


class RunsAsCsv(RunsExport):
    content_type, extension = "text/csv; charset=utf-8", "csv"

    def lines(self, runs: Iterable[dict[str, Any]]) -> Iterator[str]:
        writer = csv.writer(_Echo())
        # Without a byte order mark, Excel on Windows does not read the file as UTF-8.
        yield "\ufeff" + writer.writerow(_COLUMNS)
        for record in runs:
            yield writer.writerow(map(_csv_cell, record.values()))


class RunsAsJson(RunsExport):
    content_type, extension = "application/json", "json"

    def lines(self, runs: Iterable[dict[str, Any]]) -> Iterator[str]:
        prefix = '{"runs": [\n'
        for record in runs:
            yield prefix + json.dumps(record, ensure_ascii=False, default=str)
            prefix = ",\n"
        yield "\n]}\n" if prefix == ",\n" else '{"runs": []}\n'


class _Echo:
    """A file-like object that returns its input, for streaming with ``csv.writer``."""

    def write(self, text: str) -> str:
        return text


async def _async_chunks(lines: Iterator[str]) -> AsyncIterator[str]:
    """Stream under ASGI, where Django would read a synchronous iterator into memory."""
    read = sync_to_async(lambda: "".join(islice(lines, PAGE_SIZE)))
    while chunk := await read():
        yield chunk


def _records(request: HttpRequest, runs: Iterator[Run]) -> Iterator[dict[str, Any]]:
    # Name the reader for each run, because the file is streamed after the view has returned.
    while True:
        with shown_to(request):
            if (run := next(runs, None)) is None:
                return
            record = _serialize(run)
        yield record


# The columns have the same names as in the CLI's JSON output. Add new columns at the end, because
# consumers may read them by position.
_COLUMNS = (
    *("id", "schedule", "schedule_name", "job", "arguments", "state", "reason", "error"),
    *("attempt", "node", "queue", "trigger", "triggered_by", "backfill", "scheduled_at"),
    *("due_at", "started_at", "finished_at", "duration_seconds", "scheduled_time", "node_id"),
    "logged_error_count",
)


def _serialize(run: Run) -> dict[str, Any]:
    computed = {
        "schedule": run.schedule and run.schedule.key,
        "arguments": registry.masked_arguments(run.arguments, run.job),
        "error": run.shown_error,
        "node": node_name(run) or None,
        "backfill": run.backfill_id,
        "scheduled_at": run.instant,
    }
    values = {name: computed[name] if name in computed else getattr(run, name) for name in _COLUMNS}
    return {
        name: iso(value) if isinstance(value, datetime) else value for name, value in values.items()
    }


def _csv_cell(value: Any) -> Any:
    if isinstance(value, dict):
        return json.dumps(value, ensure_ascii=False)
    is_formula = isinstance(value, str) and value.startswith(_FORMULA_PREFIXES)
    return f"'{value}" if is_formula else value
