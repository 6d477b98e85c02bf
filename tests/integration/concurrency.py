"""Simultaneous actions, each on its own database connection."""

import re
import threading
from collections.abc import Callable
from typing import Any

from django.db import connection, connections


def at_once(actions: list[Callable[[], Any]]) -> None:
    """Run the actions in simultaneous threads, and raise the first error."""
    start = threading.Barrier(len(actions))
    errors: list[BaseException] = []

    def act(action: Callable[[], Any]) -> None:
        try:
            start.wait(60)
            action()
        except BaseException as error:
            errors.append(error)
        finally:
            connections.close_all()

    threads = [threading.Thread(target=act, args=[action]) for action in actions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)
    assert not any(thread.is_alive() for thread in threads)
    assert errors == []


def count_running(pattern: str, *, min_seconds: int = 0) -> int:
    """Count the statements in progress on this test database that contain a regular expression."""
    with connection.cursor() as cursor:
        if connection.vendor == "mysql":
            # MySQL cannot read information_schema.processlist while any statement has an emoji.
            cursor.execute("SHOW FULL PROCESSLIST")
            rows = [(db, time, info) for _id, _user, _host, db, _, time, _, info, *_ in cursor]
        else:
            cursor.execute(
                "SELECT datname, extract(epoch FROM clock_timestamp() - query_start), query"
                " FROM pg_stat_activity WHERE state = 'active'"
            )
            rows = cursor.fetchall()
    return sum(
        seconds >= min_seconds
        for database, seconds, sql in rows
        if database == connection.settings_dict["NAME"] and sql and re.search(pattern, sql)
    )
