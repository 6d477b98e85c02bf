"""Running a registered job in this process."""

from datetime import UTC, datetime

from distcron_app.workers.attempts.runner import Assignment, Outcome, execute


def assignment(job: str, arguments: dict) -> Assignment:
    return Assignment(
        run_id=7,
        schedule_id=3,
        schedule_key="nightly",
        job=job,
        arguments=arguments,
        scheduled_at=datetime(2026, 1, 31, 1, 0, tzinfo=UTC),
        attempt=1,
        fencing_token=12,
    )


def run(job: str, *, limit: int = 10_000, **arguments) -> Outcome:
    given = assignment(job, arguments)
    return execute(given, context=given.context(), output_limit_bytes=limit)
