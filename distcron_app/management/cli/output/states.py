"""Symbols, labels and colours of states."""

from distcron_app.management.cli.output.console import Cell
from distcron_app.models import Run, Schedule
from distcron_app.text.formatting import state_icon


def cell(state: str, label: object) -> Cell:
    """Return the label with the state's symbol and colour."""
    icon = state_icon(state)
    return Cell(f"{icon.symbol} {label}", icon.color)


def schedule_label(state: str) -> str:
    return str(Schedule.State(state).label)


def run_label(state: str) -> str:
    return str(Run.State(state).label)
