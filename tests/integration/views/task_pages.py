"""Create tasks' runs, and read the Tasks page."""

from datetime import timedelta

from distcron_app.database.instants import database_now
from distcron_app.models import Run
from distcron_app.operations import pauses


def enqueue(task, *args, **kwargs):
    task.enqueue(*args, **kwargs)
    return Run.objects.latest("pk")


def ended(task, state, *args):
    run, now = enqueue(task, *args), database_now()
    started_at = now - timedelta(seconds=2)
    Run.objects.filter(pk=run.pk).update(
        state=state, attempt=1, started_at=started_at, finished_at=now
    )
    return Run.objects.get(pk=run.pk)


def rows(client):
    return {row.schedule.name: row for row, _cause in client.get("/cron/tasks/").context["rows"]}


def pause(schedule):
    pauses.pause([schedule], reason="an incident", actor="siti", via="cli")
