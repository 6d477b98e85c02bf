"""Attribute the statements in a PostgreSQL log to race winners and losers.

A winner's statements lie between its session's first and last transactions that contain the run's
mark, such as the owner token. Idle statements are those that nodes also send while nothing is due:
heartbeats, sweeps and polling. Everything else was sent by a node that lost a race.
"""

import collections
import csv
import dataclasses
import re
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

# Columns of PostgreSQL's CSV log.
_TIME, _SESSION, _LINE, _TRANSACTION, _MESSAGE, _APPLICATION = 0, 5, 6, 9, 13, 22
_STATEMENT = re.compile(r"(?:statement|execute [^:]*): (.*)", re.DOTALL)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """A logged statement. ``transaction`` is unique across sessions."""

    at: str
    session: str
    line: int
    transaction: str
    node: str
    sql: str


def read_statements(log: Path, nodes: Collection[str]) -> list[Statement]:
    """Return the statements of the named nodes in log order."""
    with open(log, newline="") as file:
        # The server may be writing the last row.
        rows = [row for row in csv.reader(file) if len(row) > _APPLICATION]
    matches = [(row, _STATEMENT.match(row[_MESSAGE])) for row in rows]
    return [
        Statement(
            at=row[_TIME],
            session=row[_SESSION],
            line=int(row[_LINE]),
            transaction=row[_TRANSACTION],
            node=row[_APPLICATION],
            sql=match[1],
        )
        for row, match in matches
        if match and row[_APPLICATION] in nodes
    ]


def losers_statements(
    statements: Iterable[Statement],
    idle_shapes: Collection[str],
    marks: Collection[tuple[str, str]],
) -> list[Statement]:
    """Return the statements that neither match ``idle_shapes`` nor belong to a run.

    ``marks`` has each run's node and a string that only that run's statements contain.
    """
    sessions = collections.defaultdict(list)
    for statement in statements:
        sessions[statement.session].append(statement)
    return [
        statement
        for session in sessions.values()
        for statement in _outside_runs(sorted(session, key=lambda entry: entry.line), marks)
        if shape(statement.sql) not in idle_shapes
    ]


def shape(sql: str) -> str:
    """Return the statement without its values.

    >>> shape("SELECT a FROM b1 WHERE id IN (1,  23) AND c = 'it''s'")
    'SELECT a FROM b1 WHERE id IN (?) AND c = ?'
    """
    bare = re.sub(r"'(?:[^']|'')*'|\b\d+(?:\.\d+)?\b", "?", sql)
    return re.sub(r"\?(?:, \?)+", "?", re.sub(r"\s+", " ", bare)).strip()


def _outside_runs(
    session: Sequence[Statement], marks: Collection[tuple[str, str]]
) -> list[Statement]:
    """Return the statements that are not between a run's claim and its outcome."""
    own = [text for node, text in marks if node == session[0].node]
    spans: dict[str, list[int]] = {}
    for index, statement in enumerate(session):
        for text in own:
            if text in statement.sql:
                spans.setdefault(text, []).append(index)
    covered: set[int] = set()
    for indexes in spans.values():
        first, last = (session[index].transaction for index in (indexes[0], indexes[-1]))
        inside = [i for i, entry in enumerate(session) if entry.transaction in (first, last)]
        covered.update(range(min(inside), max(inside) + 1))
    return [statement for index, statement in enumerate(session) if index not in covered]
