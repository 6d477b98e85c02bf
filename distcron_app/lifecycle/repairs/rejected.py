"""End runs whose normal write the database rejects, for example because of its encoding."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import QuerySet
from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.rejections import escaped, rejection, write_apart
from distcron_app.database.rowlocks import lock_available
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.lifecycle.types import ClaimedRun, Finished
from distcron_app.models import Run
from distcron_app.workers.attempts.error_text import ERROR_LENGTH


def store_reduced(report: Finished, cause: str, write: Callable[[Finished], object]) -> bool:
    """Write as much of a rejected outcome as possible. Return False if the run was failed instead.

    The outcome is tried with its text escaped, and then without any text or result.
    """
    note = escaped(_("The database rejected the original text of this run: %s") % cause)
    is_receipt = SentTask.from_result(report.result) is not None
    in_ascii = report._replace(
        result=report.result if is_receipt else _escaped_json(report.result),
        error=escaped(report.error)[:ERROR_LENGTH],
        fingerprint=escaped(report.fingerprint)[: len(report.fingerprint)],
        output=f"{escaped(report.output).rstrip()}\n{note}\n".lstrip("\n"),
        traceback=escaped(report.traceback),
        first_logged_error=escaped(report.first_logged_error),
    )
    bare = report._replace(
        result=report.result if is_receipt else None,
        error=note[:ERROR_LENGTH],
        fingerprint="",
        output="",
        traceback="",
        first_logged_error="",
    )
    if not rejection(lambda: write(in_ascii)) or not rejection(lambda: write(bare)):
        return True
    fail_owned(report, cause)
    return False


def fail_owned(run: ClaimedRun | Finished, cause: str) -> None:
    """Fail an active run of this node that can be neither started nor finished."""
    tokens = {"fencing_token": run.fencing_token, "owner_token": run.owner_token}
    _fail(Run.objects.filter(pk=run.run_id, state__in=Run.ACTIVE_STATES, **tokens), cause)


def fail_queued(run_id: int, cause: str) -> None:
    """Fail a queued run that cannot be claimed."""
    _fail(Run.objects.filter(pk=run_id, state=Run.State.QUEUED), cause)


def change_each[T](
    runs: QuerySet[Run], ids: Sequence[int], change: Callable[[list[Run]], T]
) -> list[T]:
    """Call ``change`` in a transaction with those of ``ids`` that are in ``runs`` and unlocked.

    If the database rejects the change, the runs are split into smaller groups and tried again. A
    run that is rejected on its own is marked as failed. Return the results of the calls.
    """
    results: list[T] = []

    def write(part: Sequence[int]) -> None:
        with atomic():
            result = change(list(lock_available(runs.filter(pk__in=part)).order_by("pk")))
        results.append(result)

    if ids:
        write_apart(ids, write, lambda pk, cause: _fail(runs.filter(pk=pk), cause))
    return results


def _fail(runs: QuerySet[Run], cause: str) -> None:
    """Fail runs with the smallest possible write: no retry, and no chained runs."""
    with atomic():
        ids = list(lock_available(runs).values_list("pk", flat=True))
        Run.objects.filter(pk__in=ids).update(
            state=Run.State.FAILED,
            reason=Run.Reason.REJECTED,
            error=cause,
            fingerprint=Run.Reason.REJECTED,
            finished_at=DatabaseNow(),
        )


def _escaped_json(result: Any) -> Any:
    def escape(value: Any) -> Any:
        if isinstance(value, Mapping):
            return {escaped(name): escape(item) for name, item in value.items()}
        if isinstance(value, list):
            return [escape(item) for item in value]
        return escaped(value) if isinstance(value, str) else value

    return escape(json.loads(json.dumps(result, cls=DjangoJSONEncoder)))
