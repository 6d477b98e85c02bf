"""The built-in job that sends one of the project's Celery tasks to its own workers."""

import contextlib
import difflib
import inspect
import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.errors import InvalidArguments, JobError
from distcron_app.jobs.context import JobContext
from distcron_app.jobs.registry import job
from distcron_app.jobs.sending.celery_app import broker_connection, project_app
from distcron_app.jobs.sending.celery_publishing import Publication, message_problems
from distcron_app.jobs.sending.sent_tasks import SentTask, TaskOutcome, is_allowed, report_not_sent

CELERY_TASK = "distcron.celery_task"
# The apply_async() options that the job's ``options`` may contain, with their types.
EXTRA_OPTIONS: dict[str, tuple[type, ...]] = {
    "countdown": (int, float),
    "time_limit": (int, float),
    "soft_time_limit": (int, float),
    "ignore_result": (bool,),
}

_TIMEOUT_SECONDS = 10
_MAX_SECONDS = 10**9
_MAX_PRIORITY = 255

gettext_noop("Send a Celery task to its workers.")


def allowed_tasks() -> list[str]:
    """Return the names of the tasks that schedules may send."""
    allowed, app = get_config().celery_tasks, project_app()
    names = {*(app.tasks if app else ()), *(name for name in allowed if "*" not in name)}
    return sorted(name for name in names if is_allowed(name, allowed))


def _check(task: str, **values: Any) -> None:
    problems = dict(_option_problems(values))
    problems.update(_call_problems(task, values.get("args") or [], values.get("kwargs") or {}))
    if problems:
        raise InvalidArguments(CELERY_TASK, problems)


def _call_problems(name: str, args: list[Any], kwargs: dict[str, Any]) -> Iterator[tuple[str, str]]:
    allowed = get_config().celery_tasks
    if not is_allowed(name, allowed):
        yield "task", _("%.200r is not allowed. Add it to DISTCRON['CELERY_TASKS'].") % name
    elif (app := project_app()) is None:
        yield "task", _("No Celery app was found. Import it in the project's __init__.py.")
    elif (task := app.tasks.get(name)) is None:
        # An unregistered task may belong to another service. Accept it only if CELERY_TASKS lists
        # its exact name.
        if name not in allowed or "*" in name:
            similar = ", ".join(difflib.get_close_matches(name[:200], allowed_tasks())) or _("none")
            message = _("%(task).200r is not a registered Celery task. Similar tasks: %(similar)s.")
            yield "task", message % {"task": name, "similar": similar}
    # Check the arguments against __header__, the stub that apply_async() uses for this. Class-based
    # tasks have none.
    elif task.typing and (header := getattr(task, "__header__", None)):
        try:
            inspect.signature(header).bind(*args, **kwargs)
        except TypeError as error:
            yield "kwargs" if kwargs else "args", f"{error}."


def _option_problems(values: dict[str, Any]) -> Iterator[tuple[str, str]]:
    for name, low, high in (("priority", 0, _MAX_PRIORITY), ("expire_seconds", 1, _MAX_SECONDS)):
        if values.get(name) is not None and not low <= values[name] <= high:
            yield name, _("must be from %(low)d to %(high)d.") % {"low": low, "high": high}
    if (app := project_app()) is not None:
        yield from message_problems(app, values)
    for name, value in (values.get("options") or {}).items():
        if type(value) not in EXTRA_OPTIONS.get(name, ()) or not 0 <= value <= _MAX_SECONDS:
            message = _(
                "%.60r is unknown or has an invalid value. Use countdown, time_limit or "
                "soft_time_limit in seconds, or ignore_result with true or false."
            )
            yield "options", message % name


@job(name=CELERY_TASK, validate=_check, not_secret=["routing_key"])
def celery_task(
    ctx: JobContext,
    task: str,
    args: list[Any] | None = None,
    kwargs: dict[str, Any] | None = None,
    queue: str | None = None,
    exchange: str | None = None,
    routing_key: str | None = None,
    priority: int | None = None,
    headers: dict[str, Any] | None = None,
    expire_seconds: int | None = None,
    expires_at: datetime | None = None,
    options: dict[str, Any] | None = None,
) -> Any:
    """Send a Celery task to its workers.

    Args:
        task: The task's name. CELERY_TASKS must allow it.
        queue: The Celery queue. Leave blank to use the task's own routing.
        expire_seconds: Workers discard the task if it has waited this long.
        expires_at: Workers discard the task after this time.
        options: countdown, time_limit, soft_time_limit or ignore_result.
    """
    app, task_id = project_app(), _task_id(ctx)
    registered = app.tasks.get(task)
    deadlines = [expires_at] if expires_at else []
    if expire_seconds:
        deadlines.append(utc_now() + timedelta(seconds=expire_seconds))
    given = {
        "task_id": task_id,
        "queue": queue,
        "exchange": exchange,
        "routing_key": routing_key,
        "priority": priority,
        "headers": headers,
        "expires": min(deadlines, default=None),
    }
    # Leave out unset values, because passing None would override the task's own options.
    options = {**(options or {}), **{k: v for k, v in given.items() if v not in (None, "")}}
    if registered is not None and app.conf.task_always_eager:
        return registered.apply(args, kwargs, **options).get(disable_sync_subtasks=False)
    tracked = registered is not None and _stores_result(registered, options)
    if tracked and ctx.is_recovery and _meta(app, task, task_id)["status"] != "PENDING":
        return SentTask(task=task, task_id=task_id, tracked=True).report()
    stale: dict[str, str] = {}
    publication = Publication(
        task=task,
        proposed_id=task_id,
        tracked=tracked and not ctx.is_transactional,
        timeout_at=ctx.timeout_at,
        on_other_id=lambda pk: stale.update({pk: _stored_at(_meta(app, task, pk))}),
    )
    with _connected(app) as connection, publication.observed():
        ctx.check()
        # Turn off retries, because repeating a publish whose reply was lost would send the task
        # twice.
        options |= {"producer": app.amqp.Producer(connection), "retry": False}
        if registered is None:
            result = app.send_task(task, args, kwargs, **options)
        else:
            result = registered.apply_async(args or (), kwargs or {}, **options)
    if result is None and ctx.is_transactional and not publication.ids:
        # Nothing was published yet, but the task's class may send it when the transaction commits.
        result = app.AsyncResult(task_id)
    return _follow(app, publication, result, tracked=tracked, stale=stale)


def _follow(
    app: Any, publication: Publication, result: Any, *, tracked: bool, stale: dict[str, str]
) -> Any:
    """Turn the return value of ``apply_async()`` into the job's result.

    That is a ``SentTask`` receipt, the task's own result if it ran eagerly, or a note that nothing
    was sent.
    """
    from celery.result import AsyncResult, EagerResult

    task = publication.task
    if isinstance(result, EagerResult) and result.state in ("SUCCESS", "FAILURE"):
        return result.get(disable_sync_subtasks=False)
    is_stored = isinstance(result, AsyncResult) and not isinstance(result, EagerResult)
    task_id = str((result.id if is_stored else None) or publication.task_id)
    if not task_id:
        if not publication.ids:
            return report_not_sent(task)
        # The task's class sent other tasks instead. Report the last one, without tracking it.
        task_id, tracked = publication.ids[-1], False
    is_duplicate = not publication.ids and task_id != publication.proposed_id
    if is_duplicate and tracked and _is_revoked(app, task, task_id):
        # The task's class sent nothing and returned an earlier task, which was revoked or has
        # expired. Fail the run, so that the problem is noticed: celery-singleton keeps the lock of
        # a revoked task, so no later run would send the task either.
        message = _(
            "Nothing was sent: %(task)s returned the revoked or expired task %(task_id)s. "
            "Release the lock that its class holds."
        )
        raise JobError(message % {"task": task, "task_id": task_id})
    return SentTask(
        task=task,
        task_id=task_id,
        tracked=tracked,
        is_duplicate=is_duplicate,
        expires_at_timeout=publication.expires_at_timeout,
        stale_outcome_at=stale.get(task_id, ""),
    ).report()


def _is_revoked(app: Any, task: str, task_id: str) -> bool:
    try:
        return bool(_meta(app, task, task_id)["status"] == "REVOKED")
    except Exception:  # noqa: BLE001 - the nodes keep trying to read it
        return False


gettext_noop("The task's name. CELERY_TASKS must allow it.")
gettext_noop("The Celery queue. Leave blank to use the task's own routing.")
gettext_noop("Workers discard the task if it has waited this long.")
gettext_noop("Workers discard the task after this time.")
gettext_noop("countdown, time_limit, soft_time_limit or ignore_result.")


def _task_id(ctx: JobContext) -> str:
    # Derive the Celery task id from the attempt's number. A retry needs a new id, because the
    # result backend still holds the failure under the old one. An attempt that recovers an
    # interrupted one reuses that attempt's id.
    attempt = ctx.recovered_from.number if ctx.recovered_from else ctx.attempt
    name = f"distcron:{get_config().namespace}:{ctx.idempotency_key}:{ctx.run_id}:{attempt}"
    return str(uuid.uuid5(uuid.NAMESPACE_URL, name))


def _stores_result(task: Any, options: dict[str, Any]) -> bool:
    from celery.backends.base import DisabledBackend
    from celery.backends.rpc import RPCBackend

    # Nodes cannot track an rpc:// result, because only its sender can read it.
    is_readable = not isinstance(task.backend, DisabledBackend | RPCBackend)
    return is_readable and not task.ignore_result and not options.get("ignore_result")


@contextlib.contextmanager
def _connected(app: Any) -> Iterator[Any]:
    """Open a new connection, because the broker may have closed an idle one unnoticed."""
    connection = broker_connection(app, _TIMEOUT_SECONDS, confirm=True)
    try:
        retries = max(2, len(connection.alt))
        yield connection.ensure_connection(max_retries=retries, interval_start=0, interval_step=1)
    finally:
        # The task is sent by now, so an error here must not fail the run.
        with contextlib.suppress(Exception):
            connection.release()


def _meta(app: Any, name: str, task_id: str) -> Any:
    return app.tasks.get(name, app).backend.get_task_meta(task_id, cache=False)


def _stored_at(meta: Any) -> str:
    return str(meta.get("date_done") or "")


def read_outcome(app: Any, sent: SentTask) -> TaskOutcome | None:
    """Return the outcome from the result backend, or None while the task waits, runs or retries."""
    meta = _meta(app, sent.task, sent.task_id)
    if sent.stale_outcome_at and _stored_at(meta) == sent.stale_outcome_at:
        return None
    status, value = meta["status"], meta.get("result")
    if status == "SUCCESS":
        return TaskOutcome(state="succeeded", result=value)
    if status == "FAILURE":
        return TaskOutcome(
            state="failed",
            reason="error",
            error=f"{type(value).__name__}: {value}",
            traceback=meta.get("traceback") or "",
            exception_class=type(value) if isinstance(value, BaseException) else Exception,
        )
    if status == "REVOKED":
        reason = "expired" if str(value) == "expired" else "cancelled"
        return TaskOutcome(state="cancelled", reason=reason, error=_("Celery revoked the task"))
    return None


def revoke(app: Any, sent: SentTask) -> None:
    """Tell the running workers not to start the task. A task that has started continues."""
    with _connected(app) as connection:
        app.control.revoke(sent.task_id, connection=connection)
