"""Running a function as a job in this process."""

from datetime import UTC, datetime

from distcron_app import job
from distcron_app.workers.attempts.runner import Assignment, Outcome, execute


def assignment(**changes) -> Assignment:
    facts = {
        "run_id": 7,
        "schedule_id": 3,
        "schedule_key": "nightly",
        "job": "test.job",
        "arguments": {},
        "scheduled_at": datetime(2026, 1, 31, 1, 0, tzinfo=UTC),
        "attempt": 1,
        "fencing_token": 12,
    }
    return Assignment(**{**facts, **changes})


def run(function, *, limit: int = 10_000, **arguments) -> Outcome:
    job(name="test.job")(function)
    given = assignment(arguments=arguments)
    return execute(given, context=given.context(), output_limit_bytes=limit)


def raising(error: BaseException):
    def fail(**rest):
        raise error

    return fail
