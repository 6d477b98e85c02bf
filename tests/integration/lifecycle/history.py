"""Run history in bulk, for the pruning tests."""

from datetime import datetime, timedelta

from distcron_app.models import Run, Schedule


def fill_history(schedules: list[Schedule], count: int, at: datetime) -> None:
    Run.objects.bulk_create(
        (
            Run(
                schedule=schedules[number % len(schedules)],
                schedule_name="x",
                job="x",
                delivery="at_most_once",
                due_at=at,
                started_at=at,
                finished_at=at + timedelta(seconds=0.5),
                state="succeeded",
            )
            for number in range(count)
        ),
        batch_size=1000,
    )
