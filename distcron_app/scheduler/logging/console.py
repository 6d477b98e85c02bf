"""The node's event log: text lines, or one JSON object per event.

It bypasses the logging module, so a node is never silent, whatever LOGGING says.
"""

import json
import re
import threading
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, Protocol

from django.utils.translation import ngettext

from distcron_app.clock import Clock
from distcron_app.scheduler.logging.event_text import EventFormatter, Fields
from distcron_app.text.formatting import escape_controls, escape_json_controls
from distcron_app.timetable.zones import zone
from distcron_app.workers.output.log_records import are_failures_unhandled, shortened

# The text log shows this many run events per second. The rest are summarized as a count.
LINES_PER_SECOND = 40
_RUN_EVENTS = frozenset({"run_started", "run_finished", "skipped", "stood_back"})
# These events announce the node's own id.
_REGISTRATION_EVENTS = ("started", "fenced")

# The level and symbol of each event. Events that are not listed are warnings.
_INFO, _SUCCESS = ("info", "·"), ("info", "✔")
_WARNING, _ERROR = ("warning", "⚠"), ("error", "✖")
_STYLES = {
    "stood_back": ("debug", "·"),
    **dict.fromkeys(("retired", "still_draining", "handing_over"), _INFO),
    "restart_failed": _ERROR,
    "run_started": ("info", "▶"),
    "skipped": ("info", "⤼"),
    **dict.fromkeys(("node_resumed", "database_confirmed"), _SUCCESS),
    **dict.fromkeys(("ready", "workers_spawned", "status", "pruned", "handed_over"), _INFO),
    **dict.fromkeys(("stop_asked", "drain_asked", "draining", "time_limit", "sleeping"), _INFO),
    **dict.fromkeys(("started", "left", "reactivated", "resumed", "worker_recycled"), _SUCCESS),
    **dict.fromkeys(("maintenance_off", "database_back", "locks_back", "broker_back"), _SUCCESS),
    **dict.fromkeys(("database_away", "database_error", "broker_away"), _ERROR),
    **dict.fromkeys(("node_hung", "worker_died", "worker_broken", "pool_broken", "cut"), _ERROR),
    "copied_work": _ERROR,
}
# Matches the line that Django prints for an error that ends a command.
_ERROR_MESSAGE = re.compile(r"\w+Error: ")
_COLOURS = {"✔": "32", "✖": "31", "⚠": "33"}


class Stream(Protocol):
    def write(self, text: str, /) -> object: ...

    def flush(self) -> object: ...


class EventLog(Protocol):
    """Receives a node's events. Implementations are thread-safe."""

    def __call__(self, event: str, **fields: Any) -> None:
        """Log one event."""
        self.each(event, [fields], dict)

    def each[T](
        self, event: str, items: Sequence[T], fields: Callable[[T], dict[str, Any]]
    ) -> None:
        """Log one event per item. ``fields`` is called only for the items that are shown."""


class _Console(EventLog):
    """Writes events to a stream. ``debug`` adds debug events; ``quiet`` leaves only problems."""

    def __init__(self, stream: Stream, clock: Clock | None, *, debug: bool, quiet: bool) -> None:
        self._stream = stream
        self._clock = clock or Clock()
        self._debug = debug
        self._quiet = quiet
        self._lock = threading.RLock()

    def _shown[T](
        self, event: str, items: Sequence[T], fields: Callable[[T], Fields]
    ) -> Sequence[T]:
        if self._quiet:
            return [each for each in items if _style(event, fields(each)) in (_WARNING, _ERROR)]
        return items if self._debug or _STYLES.get(event, _WARNING)[0] != "debug" else ()

    def _write(self, lines: str) -> None:
        if not lines:
            return  # A management command's stdout would turn "" into a blank line.
        with self._lock:
            self._stream.write(lines)
            self._stream.flush()


class JsonConsole(_Console):
    """Writes JSON lines.

    An event's own fields override the common ones: ``level`` is the lock level in ``locks_away``
    and ``locks_back``, and ``node`` is the dead node in ``node_dead``. ``severity`` and
    ``node_name`` mean the same in every line.
    """

    def __init__(
        self,
        stream: Stream,
        clock: Clock | None = None,
        *,
        node_name: str = "",
        debug: bool = False,
        quiet: bool = False,
    ) -> None:
        super().__init__(stream, clock, debug=debug, quiet=quiet)
        self.node_name = node_name
        self._node_id: str | None = None
        self._encoder = json.JSONEncoder(default=_to_json, ensure_ascii=False)

    def __call__(self, event: str, **fields: Any) -> None:
        if event in _REGISTRATION_EVENTS:
            self._node_id = str(fields["node"])
        self.each(event, [fields], dict)

    def each[T](
        self, event: str, items: Sequence[T], fields: Callable[[T], dict[str, Any]]
    ) -> None:
        if items := self._shown(event, items, fields):
            at = _to_json(self._clock.now())
            self._write("".join([self._line(at, event, fields(item)) for item in items]))

    def format(self, event: str, fields: Fields) -> str:
        """Return an event as a JSON line, so that the caller can write it to another stream."""
        return self._line(_to_json(self._clock.now()), event, fields)

    def _line(self, at: str, event: str, fields: Fields) -> str:
        level, _symbol = _style(event, fields)
        entry: dict[str, Any] = {
            "at": at,
            "event": event,
            "level": level,
            "severity": level,
            "node": self._node_id,
            "node_name": self.node_name,
        }
        for name, value in fields.items():
            entry[name] = shortened(value) if isinstance(value, str) else value
        return escape_json_controls(self._encoder.encode(entry)) + "\n"


class TextConsole(_Console):
    """Writes the date and time in ``time_zone``, the level, a symbol and the message.

    ``transliterate`` replaces the characters that the stream cannot show.
    """

    def __init__(
        self,
        stream: Stream,
        *,
        time_zone: str,
        colour: bool,
        transliterate: Callable[[str], str] = str,
        clock: Clock | None = None,
        debug: bool = False,
        quiet: bool = False,
    ) -> None:
        super().__init__(stream, clock, debug=debug, quiet=quiet)
        self._zone = zone(time_zone)
        self._colour = colour
        self._transliterate = transliterate
        self._formatter = EventFormatter(self._clock, self._zone)
        self._second = 0
        self._events_this_second = 0

    def write_line(self, text: str) -> None:
        """Write a line without a prefix, as in the startup banner."""
        if not self._quiet:
            self._write(self._transliterate(text) + "\n")

    def each[T](
        self, event: str, items: Sequence[T], fields: Callable[[T], dict[str, Any]]
    ) -> None:
        items = self._shown(event, items, fields)
        if event == "run_finished" and are_failures_unhandled():
            # The project has no log handler for job failures, so these lines are their only trace
            # in the log. Exempt them from the rate limit.
            rows = list(map(fields, items))
            failed = [row for row in rows if row["state"] == "failed"]
            others = [row for row in rows if row["state"] != "failed"]
            rows = others[: self._rate_limit(len(others))] + failed
        else:
            count = self._rate_limit(len(items)) if event in _RUN_EVENTS else len(items)
            rows = list(map(fields, items[:count]))
        self._write("".join([self.format(event, row) for row in rows]))

    def format(self, event: str, fields: Fields) -> str:
        """Return the line of an event, followed by its traceback unless a log handler has it."""
        if event == "output":
            return f"{self._transliterate(fields['message'])}\n"
        text = self._line(_style(event, fields), self._formatter.format(event, fields))
        if fields.get("traceback") and (event == "log" or are_failures_unhandled()):
            lines = shortened(fields["traceback"].rstrip()).split("\n")
            text += "".join(f"    {escape_controls(line)}\n" for line in lines)
        return self._transliterate(text)

    def _rate_limit(self, count: int) -> int:
        """Count events; return how many of them may be shown in this second."""
        second = int(self._clock.monotonic())
        with self._lock:
            if second != self._second:
                omitted = self._events_this_second - LINES_PER_SECOND
                self._second, self._events_this_second = second, 0
                if omitted > 0:
                    text = ngettext("… and %d more event", "… and %d more events", omitted)
                    self._write(self._transliterate(self._line(_INFO, text % omitted)))
            allowed = min(count, max(0, LINES_PER_SECOND - self._events_this_second))
            self._events_this_second += count
            return allowed

    def _line(self, style: tuple[str, str], message: str) -> str:
        level, symbol = style
        if self._colour and symbol in _COLOURS:
            symbol = f"\x1b[{_COLOURS[symbol]}m{symbol}\x1b[0m"
        now = self._clock.now().astimezone(self._zone).replace(tzinfo=None)
        at = now.isoformat(" ", "milliseconds")
        return f"{at} {level.upper():<7} {symbol} {escape_controls(shortened(message))}\n"


def _style(event: str, fields: Fields) -> tuple[str, str]:
    if event == "run_finished":
        return {"succeeded": _SUCCESS, "failed": _ERROR}.get(fields["state"], _WARNING)
    if event in ("locks_away", "locks_shared") and fields["waits"]:
        return _ERROR
    if event == "log":
        return _ERROR if fields["severity"] == "error" else _WARNING
    if event == "output":
        if "traceback" in fields or _ERROR_MESSAGE.match(fields["message"]):
            return _ERROR
        return _INFO if fields["stream"] == "stdout" else _WARNING
    return _STYLES.get(event, _WARNING)


def _to_json(value: object) -> str:
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat(timespec="microseconds")
    return str(value)
