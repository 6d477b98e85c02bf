"""Sync the schedules defined in code to the database, on ``migrate`` or ``schedulerctl sync``.

Code owns the definition. Users own the paused state, and any arguments or notes they override.

* A schedule removed from code is paused, never deleted, and resumes if its definition returns.
* An unchanged schedule is not written, so it keeps its version and next run time.
* A user-created schedule with the same key is left alone unless it is explicitly adopted.
* An invalid definition is reported and skipped; the others are still synced.

A node syncs at start-up only under ``--reload``, which is for development. In production, a node
with older code would undo a newer release's changes.
"""
