"""How to start each backend of Django's tasks, and where it stores them."""

import dataclasses
from collections.abc import Mapping

WORKERS = 2
OURS = "distcron"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    """A backend. ``commands`` are the management commands that start two worker processes.

    ``due``, ``active`` and ``succeeded`` are SQL conditions on ``table``. ``ticks`` reads the
    scheduled times of the one-second schedule, with the times at which its job began.
    """

    path: str
    commands: tuple[tuple[str, ...], ...]
    table: str
    due: str
    active: str = "status = 'RUNNING'"
    succeeded: str = "status = 'SUCCESSFUL'"
    ticks: str = ""
    # The column that orders the tasks by age, and the columns that differ between copies of a task.
    order: str = "enqueued_at"
    times: tuple[str, ...] = ("enqueued_at",)
    has_uuid: bool = True


BACKENDS: Mapping[str, Backend] = {
    OURS: Backend(
        path="distcron_app.task_backend.Backend",
        commands=(("runscheduler", "--processes", str(WORKERS), "--threads", "8"),),
        table="distcron_run",
        due="""
            state = 'queued' AND trigger = 'task' AND due_at <= now() AND job NOT LIKE '%.paused'
        """,
        active="state IN ('claimed', 'running') AND trigger = 'task'",
        succeeded="state = 'succeeded' AND trigger = 'task'",
        ticks="""
            SELECT extract(epoch FROM scheduled_at)::float, result FROM distcron_run
            WHERE scheduled_at IS NOT NULL AND state = 'succeeded'
        """,
        order="id",
        times=("due_at", "effective_at"),
        has_uuid=False,
    ),
    "django-ox": Backend(
        path="django_ox.backend.OxBackend",
        commands=(("ox_worker", "--concurrency", "4"),) * WORKERS,
        table="django_ox_oxtask",
        due="""
            status = 'READY' AND coalesce(run_after, now()) <= now() AND task_path NOT LIKE '%.tick'
        """,
        ticks="""
            SELECT extract(epoch FROM scheduled_for)::float, return_value
            FROM django_ox_oxscheduletick JOIN django_ox_oxtask task ON task.id = task_id
            WHERE status = 'SUCCESSFUL'
        """,
    ),
    "django-tasks-db": Backend(
        path="django_tasks_db.DatabaseBackend",
        commands=(("db_worker", "--no-startup-delay", "--no-reload"),) * WORKERS,
        table="django_tasks_database_dbtaskresult",
        # A task that is not deferred has a date in the year 9999.
        due="status = 'READY' AND (run_after <= now() OR run_after >= '9999-01-01Z')",
    ),
}
PEERS = tuple(name for name in BACKENDS if name != OURS)
