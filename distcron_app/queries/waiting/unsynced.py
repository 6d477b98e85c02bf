"""Find schedules whose definition in the running code has not been synced to the database."""

import zlib
from collections.abc import Iterator
from datetime import datetime, timedelta

from distcron_app.clock import EPOCH
from distcron_app.conf import Config, current_environment
from distcron_app.jobs.definitions import default_name
from distcron_app.lifecycle.unsynced import MISSING, Entry, agree, stored_states
from distcron_app.models import Node, Schedule
from distcron_app.queries.cluster.nodes import Membership


def unsynced_schedules(members: Membership, config: Config) -> list[Schedule]:
    """Return the schedules that have stayed unsynced for longer than a deploy is allowed to take.

    No query is made unless a node reports an unsynced schedule. A schedule that is not in the
    database, or is stored for other environments, is returned as an unsaved instance. That has a
    negative id derived from its key, so that its alert can be stored like any other.
    """
    entries = {
        key: entry for key, entry, stalls_at in _agreed(members, config) if stalls_at <= members.now
    }
    states = stored_states(entries)
    keys = [key for key, entry in entries.items() if states.get(key) == entry["state"]]
    rows = {row.key: row for row in Schedule.objects.here().filter(key__in=keys)}
    return [rows.get(key) or _stand_in(key, entries[key]) for key in keys]


def stall_times(members: Membership, config: Config) -> list[datetime]:
    """Return the time at which each schedule that the nodes report as unsynced will stall."""
    return [stalls_at for _key, _entry, stalls_at in _agreed(members, config)]


def _agreed(members: Membership, config: Config) -> Iterator[tuple[str, Entry, datetime]]:
    """Yield the schedules that every node of their queue reports as unsynced.

    Each item has the key, the nodes' report and the time at which the schedule stalls. If the nodes
    disagree, either some of them run other code and nothing shows which is current, or the code
    computes the value anew at each import.
    """
    running = (node for node in members.alive if node.takes_runs)
    nodes = [node for node in (*running, *members.waiting) if node.is_here]
    reports = {node: _report(node) for node in nodes}
    reported = {key: entry for report in reports.values() for key, entry in report.items()}
    allowance = timedelta(seconds=config.deploy_allowance_seconds)
    for key, entry in sorted(reported.items()):
        queue = Schedule(**entry["fields"]).queue
        serving = [reports[node] for node in nodes if node.serves(queue)]
        own = [report[key] for report in serving if key in report]
        if len(own) == len(serving) and agree(entry, *own):
            yield key, entry, datetime.fromisoformat(entry["since"]) + allowance


def _report(node: Node) -> dict[str, Entry]:
    """Return the unsynced schedules that the node reports.

    If the node's host has newer code, that code may explain a difference, so only schedules that
    are missing from the database are returned.
    """
    entries: dict[str, Entry] = node.unsynced or {}
    if node.code_changed_at is None:
        return entries
    return {key: entry for key, entry in entries.items() if entry["state"] == MISSING}


def _stand_in(key: str, entry: Entry) -> Schedule:
    number = zlib.crc32(f"{current_environment().stamp} {key}".encode())
    fields = {"name": default_name(key)} | entry["fields"]
    return Schedule(pk=-1 - number, key=key, created_at=EPOCH, **fields)
