"""Let a call start only after all of its caller's transactions have committed."""

import functools
import logging
import os
import threading
from collections.abc import Callable, Sequence
from typing import Any

from django.db import connections

from distcron_app.database.connection import (
    db_alias,
    is_in_test_case,
    is_separate,
    on_commit,
    on_commit_first,
)

logger = logging.getLogger("distcron.tasks")


def awaited() -> tuple[list[str], bool]:
    """Return the aliases whose commits a call must wait for, and whether to insert it meanwhile.

    The run joins a transaction on ``default``, where a crash cannot separate it from the caller's
    data. A transaction on distcron's separate database is joined only if it is the only one.
    """
    own = db_alias()
    opened = {each.alias: each for each in connections.all(initialized_only=True) if _is_open(each)}
    if opened.keys() <= {own}:
        return [], True
    if own not in opened or is_separate():
        return list(opened), False
    return [alias for alias, each in opened.items() if alias != own and _reports_commit(each)], True


def after_commits(
    aliases: Sequence[str],
    action: Callable[[], None],
    on_rollback: Callable[[], None] | None = None,
) -> None:
    """Call ``action`` when the last of these transactions commits, before other callbacks."""
    waiting, errors = set(aliases), list[Exception]()

    def committed(alias: str) -> None:
        waiting.discard(alias)
        try:
            if not waiting:
                action()
        except Exception as error:  # noqa: BLE001 - raised by report()
            errors.append(error)

    def report() -> None:
        # Raise only after the earlier callbacks and the other calls, which Django would drop.
        if errors:
            raise errors.pop()

    for alias in aliases:
        callback: Callable[[], None] = functools.partial(committed, alias)
        if on_rollback:
            callback = _RollbackWatch(connections[alias], callback, on_rollback)
        on_commit_first(callback, alias)
        on_commit(report, alias)


class _RollbackWatch:
    """An ``on_commit()`` callback that calls ``on_rollback`` if Django discards it.

    Django has no hook for a rollback, but drops these callbacks right after one.
    """

    def __init__(
        self, connection: Any, on_commit: Callable[[], None], on_rollback: Callable[[], None]
    ) -> None:
        self._connection, self._on_commit, self._on_rollback = connection, on_commit, on_rollback
        self._owner: tuple[int, int] | None = os.getpid(), threading.get_ident()

    def __call__(self) -> None:
        self._owner = None
        self._on_commit()

    def __del__(self) -> None:
        # After a commit, autocommit is on again. A forked child drops only a copy of the callback.
        if self._owner == (os.getpid(), threading.get_ident()) and not self._connection.autocommit:
            try:
                self._on_rollback()
            except Exception:
                logger.exception("task_not_withdrawn alias=%s", self._connection.alias)


def _is_open(connection: Any) -> bool:
    """Return whether the connection is in an atomic block, apart from those of ``TestCase``."""
    if not connection.in_atomic_block:
        return False
    blocks = getattr(connection, "atomic_blocks", None)
    return not (blocks and getattr(blocks[-1], "_from_testcase", False))


def _reports_commit(connection: Any) -> bool:
    """Return False in a ``TestCase`` and under manual transaction management."""
    return connection.commit_on_exit and not is_in_test_case(connection)
