"""Use distcron as a project does, and report what its jobs and recipients get."""

import contextlib
import random
import re
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.conf import settings
from django.core import mail
from django.db.models.functions import Coalesce
from django.tasks import exceptions
from django.test import override_settings

from distcron_app import (
    GiveUp,
    JobContext,
    RetryLater,
    cron,
    every,
    job,
    models,
    once,
    schedules,
)
from distcron_app.conf import get_config
from distcron_app.database.compiled import Compiled
from distcron_app.database.connection import atomic, connection
from distcron_app.errors import ScheduleBusy
from distcron_app.jobs import registry
from distcron_app.jobs.context import current_context
from distcron_app.jobs.task_calls import CALL
from distcron_app.lifecycle.repairs import clock_steps
from distcron_app.notifications import incidents, outbox, scanner
from distcron_app.queries.scheduling.forecast import build_forecast
from distcron_app.testing import FrozenClock, frozen_clock
from distcron_app.transfer.task_schedules import store_task_schedules
from tests.code import Code
from tests.integration.scenarios import tasks
from tests.integration.scenarios.generator import FOLLOWER_JOBS, ROOT_JOBS
from tests.integration.scenarios.history import History, Row
from tests.integration.scenarios.node import Node, start_nodes
from tests.integration.scenarios.options import TASK_DEFAULTS
from tests.integration.scenarios.predictions import HORIZON, UPCOMING, Prediction
from tests.integration.scenarios.times import HOLIDAY_ZONE, HOLIDAYS, STARTS, TICK, Cron, Dates
from tests.integration.scenarios.values import (
    DEFAULT_RECIPIENTS,
    RETRY_LATER,
    TASK_MODULE,
    Call,
    Fleet,
    Message,
    Run,
    Schedule,
    expect,
)
from tests.integration.schedulerctl import ctl
from tests.receivers import WebhookServer

_REFUSED = 5
_ERRORS = {"OSError": OSError, "KeyError": KeyError, "GiveUp": GiveUp}
_CONTEXT = (
    *("run_id", "schedule_id", "schedule_key", "job", "scheduled_at", "last_success_at"),
    *("attempt", "idempotency_key", "fencing_token", "is_recovery", "last_checkpoint"),
    *("cancelled", "cancel_cause"),
)
_PARENT = ("attempt", "schedule_key", "state", "reason", "scheduled_at", "result")
_EARLIER = ("number", "node", "reason", "progress_percent", "progress_message", "checkpoint")
_HEADLINES = {
    " failed": "failed",
    " is still failing": "failed",
    ": run lost": "lost",
    " was paused after repeated failures": "paused",
    " recovered": "recovered",
    " was skipped or ran late": "late",
}
_STALL_HEADLINES = {
    " is invalid and does not run": "invalid",
    " is overdue": "overdue",
    " is blocked": "blocked",
    " is valid again": "recovered",
    " is no longer overdue": "recovered",
    " is no longer blocked": "recovered",
    " was paused; its alert is closed": "recovered",
    " was deleted; its alert is closed": "recovered",
}
# Compiled once, because they follow every poll.
_NEXT_RUNS = Compiled(models.Schedule.objects.values_list("pk", "next_run_at"))
_RUNS = Compiled(
    models.Run.objects.values_list(
        *("pk", "schedule_id", Coalesce("effective_at", "scheduled_at", "nominal_at"), "due_at"),
        *("state", "reason", "cancel_requested_at"),
    )
)
# What the next job does, given its context, name and arguments.
_bodies: list[Callable[[JobContext, str, dict[str, int]], Any]] = []


def _send_alerts(checks_stalls: bool) -> None:
    """Do what a node does in background threads."""
    scanner.scan_until_now(get_config())
    if checks_stalls:
        incidents.check_incidents(get_config())
    outbox.deliver(get_config())


def _register(name: str) -> None:
    @job(name=name)
    def perform(ctx: JobContext, number: int) -> Any:
        return _bodies.pop()(ctx, name, {"number": number})


for _name in (*ROOT_JOBS, *FOLLOWER_JOBS):
    _register(_name)


def _describe(ctx: JobContext) -> dict[str, Any]:
    def read(source: object, names: tuple[str, ...]) -> dict[str, Any] | None:
        return None if source is None else {name: getattr(source, name) for name in names}

    return read(ctx, _CONTEXT) | {
        "parent": read(ctx.parent, _PARENT),
        "parent_id": ctx.parent and ctx.parent.run_id,
        "recovered_from": read(ctx.recovered_from, _EARLIER),
    }


@contextlib.contextmanager
def new_project(webhook: WebhookServer, kind: type[Driver] | None = None) -> Iterator[Driver]:
    """Yield a driver for an empty database, and roll back what it has written."""
    configuration = settings.DISTCRON | {
        "ENVIRONMENT": "production",
        "DEFAULT_ENVIRONMENTS": ["production"],
        "LOCK_BACKEND": "memory",
        "KEEP_DAYS": 1,
        "KEEP_ONE_OFF_DAYS": 1,
        "SITE_URL": "https://cron.example.com",
        "NOTIFY_CHANNELS": {"hook": {"webhook": webhook.url}},
        "NOTIFY": list(DEFAULT_RECIPIENTS),
    }
    mail.outbox.clear()
    webhook.posts.clear()
    with override_settings(DISTCRON=configuration), contextlib.ExitStack() as stack:
        # Without the demo's schedule, which would be reported as not synced.
        Code(stack.enter_context(pytest.MonkeyPatch.context()))
        # Not atomic(), inside which a transactional job cannot run.
        stack.callback(connection.savepoint_rollback, connection.savepoint())
        if connection.vendor == "postgresql":
            with connection.cursor() as cursor:
                cursor.execute("SET LOCAL jit = off")  # as on a node's connections
        # For retry jitter.
        stack.callback(random.setstate, random.getstate())
        random.seed(0)
        yield (kind or Driver)(stack.enter_context(frozen_clock(STARTS[0])), webhook, stack)


class Driver:
    """Has a method for each step of the model, which returns True if the product refused it."""

    def __init__(
        self, clock: FrozenClock, webhook: WebhookServer, stack: contextlib.ExitStack
    ) -> None:
        self._stack = stack
        self._clock = clock
        self._webhook = webhook
        self._schedules: list[Schedule] = []
        # Each task's result as enqueue() returned it, by the time of that call.
        self._results: dict[datetime, Any] = {}
        self._fleet = Fleet()
        self._nodes: list[Node] = []

    def move_to(self, at: datetime) -> None:
        self._clock.move_to(at)

    def keep_nodes_alive(self) -> None:
        self._nodes = self._nodes or start_nodes(self._fleet)
        for node in self._nodes:
            node.renew()

    def sweep(self) -> None:
        self._nodes[0].sweep()

    def poll(self, node: int, source: str) -> list[dict[str, Any]]:
        """Let a node poll once, and return what the jobs that it has started see."""
        started = []
        for assignment, context in self._nodes[node].poll(source):
            seconds = assignment.timeout_seconds
            timeout = None if seconds is None else timedelta(seconds=seconds)
            arguments = {name: each for name, each in assignment.arguments.items() if name != CALL}
            started.append(_describe(context) | {"arguments": arguments, "timeout": timeout})
        return started

    def finish(self, run: Run, error: str, checkpoint: Any, result: Any) -> None:
        (node,) = (each for each in self._nodes if run.id in each.jobs)
        calls = []

        def body(ctx: JobContext, name: str, arguments: dict[str, int]) -> Any:
            calls.append((name, arguments))
            if checkpoint is not None:
                ctx.checkpoint(checkpoint)
            node.pass_on_stop(run.id, has_timed_out=error == "timeout")
            if error in ("stopped", "timeout"):
                ctx.check()
            if error == "RetryLater":
                raise RetryLater(RETRY_LATER)
            if error:
                raise _ERRORS[error]("as the scenario demands")
            return result

        _bodies[:] = [body]
        tasks.bodies[:] = [lambda given: body(current_context(), current_context().job, given)]
        node.finish(run.id)
        expect(calls == [(run.job, run.arguments)], f"The calls for {run} were {calls}.")

    def history(self) -> History:
        rows = {row[0]: Row(*row, bool(asked_at)) for *row, asked_at in _RUNS.rows()}
        return History(rows, dict(_NEXT_RUNS.rows()))

    def result(self, run: Run) -> dict[str, Any] | None:
        """Return what the caller of a task can read about it, or None if it has no result."""
        enqueued = self._results[run.scheduled_at]
        try:
            result = enqueued.task.get_result(enqueued.id)
        except exceptions.TaskResultDoesNotExist:
            return None
        names = ("status", "args", "enqueued_at", "attempts", "is_finished")
        return {name: getattr(result, name) for name in names} | {
            "priority": result.task.priority,
            "errors": len(result.errors),
            "return_value": result.return_value if result.status == "SUCCESSFUL" else None,
        }

    def predict(self, wanted: list[Schedule]) -> Iterator[Prediction]:
        now, stored = self._clock.now, models.Schedule.objects.in_bulk()
        forecast = {
            runs.pk: list(runs.due_times(now + TICK, now + HORIZON))
            for runs in build_forecast(now, hours=1).planned
        }
        for each in wanted:
            upcoming = stored[each.id].upcoming(UPCOMING)
            yield Prediction(each, now, upcoming, forecast.get(each.id, []))

    def start_delay(self, schedule: Schedule, at: datetime) -> timedelta:
        names = ("spread_seconds", "spread_by", "spread_key")
        return models.Schedule(**{name: schedule[name] for name in names}).spread(at) - at

    def send_alerts(self, *, checks_stalls: bool) -> list[Message]:
        for node in self._nodes:
            node.watch_jobs()
        _send_alerts(checks_stalls)
        messages = [*_read_emails(), *_read_posts(self._webhook)]
        mail.outbox.clear()
        self._webhook.posts.clear()
        return messages

    def create(self, schedule: Schedule) -> None:
        self._schedules.append(schedule)
        if (name := schedule["calendar"]) and not models.Calendar.objects.filter(name=name):
            calendar = models.Calendar.objects.create(name=name, timezone=HOLIDAY_ZONE)
            for day in HOLIDAYS[name]:
                models.CalendarEntry.objects.create(calendar=calendar, first=day, last=day)
        if schedule.is_task:
            self._configure_tasks()
            store_task_schedules("scenario", [registry.get(schedule.options["job"])])
        else:
            schedules.apply([_entry(schedule)])
        schedule.id = schedules.get(schedule.key).pk

    def _configure_tasks(self) -> None:
        policies = {}
        for each in self._schedules:
            if each.is_task:
                policy = {k: v for k, v in each.options.items() if k not in TASK_DEFAULTS}
                policies[policy.pop("job").removeprefix("task:")] = policy
        options = {"MODULES": [TASK_MODULE], "POLICIES": policies}
        backend = {"BACKEND": "distcron_app.task_backend.Backend", "QUEUES": [], "OPTIONS": options}
        self._stack.enter_context(override_settings(TASKS={"default": backend}))

    def enqueue(self, task: Schedule, call: Call) -> None:
        chosen = getattr(tasks, str(task)).using(
            priority=call.priority, queue_name=call.queue, run_after=call.run_after
        )
        with atomic():
            self._results[self._clock.now] = chosen.enqueue(call.number)
            connection.set_rollback(not call.commits)

    def link(self, schedule: Schedule, event: str, follower: Schedule) -> None:
        models.ChainLink.objects.create(
            schedule_id=schedule.id, event=event, follower_id=follower.id
        )

    def run_now(self, schedule: Schedule, arguments: dict | None, behind: bool) -> bool:
        try:
            schedules.run_now(schedule.key, arguments=arguments, queue_if_busy=behind)
        except ScheduleBusy:
            return True
        return False

    def run_at(self, schedule: Schedule, at: datetime, behind: bool) -> bool:
        return _command("run", schedule.key, "--at", at.isoformat(), *["--behind"] * behind)

    def backfill(self, schedule: Schedule, first: datetime, last: datetime) -> bool:
        period = ("--from", first.isoformat(), "--to", last.isoformat())
        return _command("backfill", schedule.key, *period, "--repeat", "all", "--yes")

    def retry(self, run: Run) -> bool:
        return _command("retry", str(run.id))

    def cancel(self, run: Run) -> bool:
        return _command("cancel", str(run.id), "--reason", "scenario")

    def pause(self, schedule: Schedule, until: datetime | None = None) -> None:
        schedules.pause(schedule.key, reason="scenario", until=until)

    def resume(self, schedule: Schedule, missed: str | None) -> None:
        schedules.resume(schedule.key, missed=missed)

    def edit(self, schedule: Schedule, options: dict[str, Any]) -> None:
        schedules.update(schedule.key, **options)

    def reschedule(self, schedule: Schedule, when: timedelta | datetime) -> None:
        schedules.update(schedule.key, when=_definition(schedule))

    def delete(self, schedule: Schedule) -> None:
        schedules.delete(schedule.key, reason="scenario")

    def apply_again(self) -> None:
        kept = (each for each in self._schedules if not (each.is_deleted or each.is_task))
        schedules.apply(map(_entry, kept))

    def prune(self) -> bool:
        return _command("prune", "--yes")

    def silence(self, run: Run, by_job: bool, until: datetime) -> bool:
        words = ("--until", until.isoformat(), "--reason", "scenario", *["--by-job"] * by_job)
        return _command("silence", str(run.id), *words)

    def enter(self, environment: str) -> None:
        self._stop_nodes()
        changed = settings.DISTCRON | {"ENVIRONMENT": environment}
        self._stack.enter_context(override_settings(DISTCRON=changed))

    def stay_down_until(self, at: datetime) -> None:
        self._stop_nodes()

    def deploy(self, fleet: Fleet) -> None:
        self._stop_nodes()
        self._fleet = fleet
        seconds = int(fleet.trigger_interval.total_seconds())
        changed = settings.DISTCRON | {"TRIGGER_INTERVAL_SECONDS": seconds}
        self._stack.enter_context(override_settings(DISTCRON=changed))

    def crash(self) -> None:
        self._stop_nodes()

    def repair_clock(self) -> None:
        clock_steps.rewind_open_runs()

    def _stop_nodes(self) -> None:
        while self._nodes:
            self._nodes.pop().stop()


def editable_fields() -> dict[str, tuple[Any, set[str]]]:
    """Return the default and the choices of each field of Schedule that a user can set."""
    return {
        field.name: (field.get_default(), {value for value, _label in field.choices or ()})
        for field in models.Schedule._meta.concrete_fields
        if field.editable and not field.primary_key
    }


def given_fields(schedule: Schedule) -> dict[str, Any]:
    timing = dict(_definition(schedule).columns) if schedule.when else {"kind": "manual"}
    if start := timing.pop("calendar_start", None):
        timing |= {"calendar_date": start.date(), "calendar_time": start.time()}
    return {**timing, **schedule.options}


def _definition(schedule: Schedule) -> Any:
    match when := schedule.when:
        case datetime():
            return once(when)
        case timedelta():
            return every(when, start=schedule["interval_anchor"])
        case Cron():
            return cron(str(when))
        case Dates():
            return every(when.every, when.unit, start=when.first)
    return None


def _entry(schedule: Schedule) -> schedules.Entry:
    options = {"name": schedule.key, "timezone": schedule["timezone"], **schedule.options}
    options.pop("interval_anchor", None)
    return schedules.Entry(schedule.key, options.pop("job"), _definition(schedule), **options)


def _command(*words: str) -> bool:
    answer = ctl(*words)
    expect(answer.code in (0, _REFUSED), f"schedulerctl exited with {answer.code}: {answer.error}")
    return answer.code == _REFUSED


def _read_emails() -> Iterator[Message]:
    for email in mail.outbox:
        (recipient,) = email.to
        for text in email.body.split("\n\n"):
            if text.startswith(("If the problem continues", "If more calls fail")):
                continue
            name, headline = re.match(r"([\w.]*)(.*)", text).groups()
            key = f"task-{name.replace('.', '-')}" if name.startswith(TASK_MODULE) else name
            run_id = re.search(r"/runs/(\d+)/", text)
            event = (_HEADLINES | _STALL_HEADLINES).get(headline, headline)
            is_stall, count = headline in _STALL_HEADLINES, 0
            if calls := re.fullmatch(r": (\d+) (?:more )?calls? .*(failed|lost)", headline):
                count, event = int(calls[1]), calls[2]
            yield Message(
                recipient, event, key, run_id and int(run_id[1]), text, None, is_stall, count
            )


def _read_posts(webhook: WebhookServer) -> Iterator[Message]:
    for post in webhook.posts:
        for facts in post["events"]:
            at = facts.get("scheduled_at") and datetime.fromisoformat(facts["scheduled_at"])
            text = " ".join(f"{name}={value}" for name, value in facts.items() if value)
            event, is_stall = facts["event"], "problem" in facts
            count = facts["count"] if "runs" in facts else 0
            yield Message("hook", event, facts["key"], facts.get("run"), text, at, is_stall, count)
