"""The node's text and JSON logs."""

import io
import json
import re
from collections import Counter
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.core.management.base import OutputWrapper

from distcron_app.clock import Clock
from distcron_app.lifecycle import SkippedRun
from distcron_app.management.node.assembly import create_console
from distcron_app.management.node.node_options import NodeOptions
from distcron_app.scheduler.logging import event_text
from distcron_app.scheduler.logging.console import JsonConsole, TextConsole
from distcron_app.scheduler.logging.event_text import EventFormatter, skip_fields
from tests.messages import assert_mentions

NOON = datetime(2026, 1, 5, 12, tzinfo=UTC)
EVENTS = [name.removeprefix("_on_") for name in dir(EventFormatter) if name.startswith("_on_")]
EVENTS += [*event_text._MESSAGES, *event_text._FIELD_MESSAGES, *event_text._SCHEDULE_MESSAGES]
FIELDS = {
    **dict.fromkeys(("run", "attempt", "count", "running", "pid", "seconds"), 2),
    **dict.fromkeys(("schedule", "node", "level", "reason", "by", "cause", "error"), "a\nb"),
    **dict.fromkeys(("runs", "requeued", "lost"), (7,)),
    **dict.fromkeys(("severity", "logger", "message", "path"), "a\nb"),
    "state": "failed",
    "due_at": NOON,
    "until": NOON,
    "duration_seconds": 1.5,
    "late": True,
    "waits": True,
    "details": None,
    "stack": ["main"],
    "fault": "loop_blocked",
    "grown_mb": 900,
    "process_mb": 50,
    "jobs": ["shop.leak"],
    "schedules": ["a\nb"],
    "ended": Counter(),
}


class Terminal(io.StringIO):
    """A terminal whose stream would take any character."""

    encoding = "utf-8"

    def isatty(self) -> bool:
        return True


def lines_of(*events: tuple[str, dict[str, Any]], **options: Any) -> list[str]:
    terminal = Terminal()
    defaults = {"log": "text", "no_color": True, "force_color": False, "verbosity": 1}
    log = create_console(OutputWrapper(terminal), NodeOptions.read(defaults | options), "web-1")
    for event, fields in events:
        log(event, **fields)
    return terminal.getvalue().splitlines()


def entries_of(*events: tuple[str, dict[str, Any]]) -> list[dict[str, Any]]:
    return [json.loads(line) for line in lines_of(*events, log="json")]


def test_every_event_is_one_line_with_date_and_level() -> None:
    """An event that cannot be formatted would end the node."""
    events = [(name, {"runs": 2} if name == "pruned" else FIELDS) for name in EVENTS]
    lines = lines_of(*events, verbosity=2)
    assert len(lines) == len(EVENTS) > 30
    for line in lines:
        assert re.match(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} (DEBUG|INFO|WARNING|ERROR) ", line)


@pytest.mark.parametrize("log", ["text", "json"])
def test_lost_lock_races_are_debug_events(log: str) -> None:
    event = ("stood_back", {"schedule": "report"})
    assert lines_of(event, log=log) == []
    (line,) = lines_of(event, log=log, verbosity=2)
    assert "debug" in line.lower()


def test_json_lines_have_the_level_and_the_current_node() -> None:
    entries = entries_of(
        ("started", {"node": "first"}),
        ("run_finished", {"state": "succeeded"}),
        ("fenced", {"node": "second"}),
        ("node_dead", {"node": "other"}),
        ("run_finished", {"state": "failed"}),
    )
    assert [(entry["level"], entry["node"]) for entry in entries] == [
        ("info", "first"),
        ("info", "first"),
        ("warning", "second"),
        ("warning", "other"),
        ("error", "second"),
    ]
    assert {entry["node_name"] for entry in entries} == {"web-1"}


def test_lock_events_keep_the_lock_level() -> None:
    (entry,) = entries_of(("locks_away", {"level": "quorum", "waits": True}))
    assert (entry["level"], entry["severity"]) == ("quorum", "error")


def test_json_timestamps_have_one_format() -> None:
    run = SkippedRun(
        run_id=1,
        schedule_key="report",
        scheduled_at=NOON.astimezone(ZoneInfo("Asia/Jakarta")),
        reason="misfire",
        details={"first_at": NOON.isoformat()},
    )
    (entry,) = entries_of(("skipped", skip_fields(run)))
    assert entry["scheduled_at"] == "2026-01-05T12:00:00.000000+00:00"
    assert entry["details"]["first_at"] == entry["scheduled_at"]
    assert re.sub(r"\d", "0", entry["at"]) == "0000-00-00T00:00:00.000000+00:00"


def test_a_terminal_in_the_c_locale_gets_ascii(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LC_ALL", "C")
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
    monkeypatch.setenv("TERM", "dumb")

    (line,) = lines_of(("pruned", {"runs": 2}))
    assert line.split()[3] == "-"


def test_a_stopping_node_summarises_its_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LC_ALL", "C.UTF-8")

    (line,) = lines_of(("left", {"node": "5c1d6d04", "ended": Counter(succeeded=50, failed=1)}))
    assert_mentions(line, "✔", "5c1d6d04", "stopped", "50 succeeded", "1 failed")


@pytest.mark.parametrize("as_json", [False, True])
def test_a_logged_error_is_cut_and_escaped(as_json: bool) -> None:
    controls = "\x00\x07\b\x7f\x85\x9b\u061c\u200f\u2028\u202e\u2066\ud83d"
    text, stream = f"first{controls}{'x' * 10**7}{controls}last", io.StringIO()
    console = JsonConsole(stream) if as_json else TextConsole(stream, time_zone="UTC", colour=False)

    console("log", severity="error", logger="shop", message=text, traceback=text)

    log = stream.getvalue()
    assert len(log) < 65_000
    assert log.count("first") == log.count("last") == 2
    assert set(controls).isdisjoint(log)
    assert not as_json or json.loads(log)["message"].startswith(f"first{controls}")


def test_a_drain_names_the_runs_that_it_waits_for() -> None:
    fields = {"running": 3, "seconds": 3510, "names": ["export #7", "backup #9"]}
    line = EventFormatter(Clock()).format("still_draining", fields)
    assert "3510 s for 3 runs" in line and line.endswith("(export #7, backup #9, …)")
