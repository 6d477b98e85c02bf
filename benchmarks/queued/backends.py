"""How to start each task queue, and where it stores its tasks."""

import dataclasses
from collections.abc import Mapping

WORKERS, THREADS = 2, 8
OURS = "distcron"
DJ_QUEUE, PROCRASTINATE, OX, TASKS_DB = "dj-queue", "Procrastinate", "django-ox", "django-tasks-db"

type Commands = tuple[tuple[str, ...], ...]

DEFAULT_NODE: Commands = (("runscheduler",),)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    """A task queue. ``commands`` are the management commands that start its workers.

    ``due``, ``active`` and ``succeeded`` are SQL conditions on ``table``. ``ticks`` reads the
    scheduled times of the one-second schedule, with the times at which its job began.
    """

    app: str
    # The backend for Django's tasks, if it has one.
    path: str = ""
    commands: Commands
    table: str
    # A table with a row for each due task, whose ``job_id`` refers to ``table``.
    ready_table: str = ""
    # Further tables that every task writes to.
    other_tables: tuple[str, ...] = ()
    due: str
    active: str = "status = 'RUNNING'"
    succeeded: str = "status = 'SUCCESSFUL'"
    ticks: str = ""
    # The column that orders the tasks by age, and the columns that differ between copies of a task.
    order: str = "enqueued_at"
    times: tuple[str, ...] = ("enqueued_at",)
    has_uuid: bool = True
    # The time between an idle worker's polls, if nothing wakes it.
    poll_seconds: float = 0

    @property
    def queue_tables(self) -> list[str]:
        """The tables that hold a backlog."""
        return [self.table, self.ready_table] if self.ready_table else [self.table]

    @property
    def delete_due(self) -> str:
        """The statement that deletes the due tasks."""
        if not self.ready_table:
            return f"DELETE FROM {self.table} WHERE {self.due}"
        return f"""
            WITH ready AS (DELETE FROM {self.ready_table} RETURNING job_id)
            DELETE FROM {self.table} WHERE id IN (TABLE ready)
        """


BACKENDS: Mapping[str, Backend] = {
    OURS: Backend(
        app="distcron_app",
        path="distcron_app.task_backend.Backend",
        commands=(("runscheduler", f"--task-processes={WORKERS * THREADS}"),),
        table="distcron_run",
        due="""
            state = 'queued' AND trigger <> 'timetable' AND due_at <= now()
            AND job NOT LIKE '%.paused'
        """,
        active="state IN ('claimed', 'running') AND trigger <> 'timetable'",
        succeeded="state = 'succeeded' AND trigger <> 'timetable'",
        ticks="""
            SELECT extract(epoch FROM scheduled_at)::float, result FROM distcron_run
            WHERE scheduled_at IS NOT NULL AND state = 'succeeded'
        """,
        order="id",
        times=("due_at", "effective_at"),
        has_uuid=False,
    ),
    DJ_QUEUE: Backend(
        app="dj_queue",
        path="dj_queue.backend.DjQueueBackend",
        # The settings have its processes and threads.
        commands=(("dj_queue",),),
        table="dj_queue_jobs",
        ready_table="dj_queue_ready_executions",
        other_tables=("dj_queue_claimed_executions",),
        due="id IN (SELECT job_id FROM dj_queue_ready_executions)",
        active="id IN (SELECT job_id FROM dj_queue_claimed_executions)",
        succeeded="finished_at IS NOT NULL",
        order="created_at",
    ),
    PROCRASTINATE: Backend(
        app="procrastinate.contrib.django",
        commands=(("procrastinate", "worker", f"--concurrency={THREADS}"),) * WORKERS,
        table="procrastinate_jobs",
        other_tables=("procrastinate_events",),
        due="status = 'todo'",
        active="status = 'doing'",
        succeeded="status = 'succeeded'",
        order="id",
        times=(),
        has_uuid=False,
    ),
    OX: Backend(
        app="django_ox",
        path="django_ox.backend.OxBackend",
        commands=(("ox_worker", f"--concurrency={THREADS}"),) * WORKERS,
        table="django_ox_oxtask",
        due="""
            status = 'READY' AND coalesce(run_after, now()) <= now() AND task_path NOT LIKE '%.tick'
        """,
        ticks="""
            SELECT extract(epoch FROM scheduled_for)::float, return_value
            FROM django_ox_oxscheduletick JOIN django_ox_oxtask task ON task.id = task_id
            WHERE status = 'SUCCESSFUL'
        """,
        poll_seconds=1,
    ),
    TASKS_DB: Backend(
        app="django_tasks_db",
        path="django_tasks_db.DatabaseBackend",
        # A worker has no threads.
        commands=(("db_worker", "--no-startup-delay", "--no-reload"),) * WORKERS,
        table="django_tasks_database_dbtaskresult",
        # A task that is not deferred has a date in the year 9999.
        due="status = 'READY' AND (run_after <= now() OR run_after >= '9999-01-01Z')",
        poll_seconds=1,
    ),
}
PEERS = tuple(name for name in BACKENDS if name != OURS)
