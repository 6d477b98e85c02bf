"""Use distcron as a project does, and report what its jobs and recipients get."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.core import mail
from django.db import transaction
from django.test import override_settings

from distcron_app import GiveUp, JobContext, every, job, once, schedules
from distcron_app.conf import get_config
from distcron_app.errors import ScheduleBusy
from distcron_app.models import ChainLink
from distcron_app.notifications import outbox, scanner
from distcron_app.testing import FrozenClock, frozen_clock, run_due
from tests.integration.scenarios.generator import FOLLOWER_JOBS, ROOT_JOBS
from tests.integration.scenarios.values import (
    BACKOFF,
    DEFAULT_RECIPIENTS,
    START,
    Message,
    Run,
    Schedule,
    expect,
)
from tests.integration.schedulerctl import ctl
from tests.receivers import WebhookServer

# Receives what a job saw, and returns its exception's name, its checkpoint and its result.
OnAttempt = Callable[[dict[str, Any]], tuple[str, Any, Any]]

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
    " recovered": "recovered",
    " was skipped or ran late": "late",
}
_on_attempt: list[OnAttempt] = []


def _send_alerts() -> None:
    """Do what a node does in background threads. ``run_due()`` has no public way to."""
    scanner.scan_until_now(get_config())
    outbox.deliver(get_config())


class _NodeKilled(BaseException):
    """Ends ``run_due()`` without an outcome, which leaves the run to recovery."""


def _register(name: str) -> None:
    @job(name=name)
    def perform(ctx: JobContext, number: int) -> Any:
        try:
            seen = _describe(ctx) | {"function": name, "arguments": {"number": number}}
            error, checkpoint, result = _on_attempt[-1](seen)
        except Exception as problem:
            raise _NodeKilled from problem
        if checkpoint is not None:
            ctx.checkpoint(checkpoint)
        if error == "crash":
            raise _NodeKilled from None
        if error:
            raise _ERRORS[error]("as the scenario demands")
        return result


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
def new_project(webhook: WebhookServer) -> Iterator[Driver]:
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
    with override_settings(DISTCRON=configuration), transaction.atomic():
        with frozen_clock(START) as clock, contextlib.ExitStack() as stack:
            yield Driver(clock, webhook, stack)
        transaction.set_rollback(True)


class Driver:
    """Has a method for each step of the model, which returns True if the product refused it."""

    def __init__(
        self, clock: FrozenClock, webhook: WebhookServer, stack: contextlib.ExitStack
    ) -> None:
        self._stack = stack
        self._clock = clock
        self._webhook = webhook
        self._schedules: list[Schedule] = []

    def move_to(self, at: datetime) -> None:
        self._clock.move_to(at)

    def work(self, on_attempt: OnAttempt) -> bool:
        """Run a node until it is idle. Return False if it died."""
        _on_attempt.append(on_attempt)
        try:
            run_due(self._clock.now)
        except _NodeKilled as death:
            if death.__cause__:
                raise death.__cause__ from None
            return False
        finally:
            _on_attempt.pop()
        return True

    def send_alerts(self) -> list[Message]:
        _send_alerts()
        messages = [*_read_emails(), *_read_posts(self._webhook)]
        mail.outbox.clear()
        self._webhook.posts.clear()
        return messages

    def create(self, schedule: Schedule) -> None:
        self._schedules.append(schedule)
        schedules.apply([_entry(schedule)])
        schedule.id = schedules.get(schedule.key).pk

    def link(self, schedule: Schedule, event: str, follower: Schedule) -> None:
        ChainLink.objects.create(schedule_id=schedule.id, event=event, follower_id=follower.id)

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

    def pause(self, schedule: Schedule) -> None:
        schedules.pause(schedule.key, reason="scenario")

    def resume(self, schedule: Schedule, missed: str) -> None:
        schedules.resume(schedule.key, missed=missed)

    def edit(self, schedule: Schedule, options: dict[str, Any]) -> None:
        schedules.update(schedule.key, **options)

    def reschedule(self, schedule: Schedule, when: timedelta | datetime) -> None:
        schedules.update(schedule.key, when=_definition(when))

    def delete(self, schedule: Schedule) -> None:
        schedules.delete(schedule.key, reason="scenario")

    def apply_again(self) -> None:
        schedules.apply(_entry(each) for each in self._schedules if not each.is_deleted)

    def prune(self) -> bool:
        return _command("prune", "--yes")

    def silence(self, run: Run, by_job: bool, until: datetime) -> bool:
        words = ("--until", until.isoformat(), "--reason", "scenario", *["--by-job"] * by_job)
        return _command("silence", str(run.id), *words)

    def enter(self, environment: str) -> None:
        changed = settings.DISTCRON | {"ENVIRONMENT": environment}
        self._stack.enter_context(override_settings(DISTCRON=changed))

    def stay_down_until(self, at: datetime) -> None:
        """Nothing happens without a node."""


def _definition(when: timedelta | datetime | None) -> Any:
    return when and (once(when) if isinstance(when, datetime) else every(when))


def _entry(schedule: Schedule) -> schedules.Entry:
    options = dict(schedule.options)
    return schedules.Entry(
        schedule.key,
        options.pop("job"),
        _definition(schedule.when),
        name=schedule.key,
        backoff="fixed",
        backoff_delays=[BACKOFF.seconds],
        backoff_jitter="none",
        # The same delay in every scenario, whatever the schedule's id.
        spread_key="scenario",
        **options,
    )


def _command(*words: str) -> bool:
    answer = ctl(*words)
    expect(answer.code in (0, _REFUSED), f"schedulerctl exited with {answer.code}: {answer.error}")
    return answer.code == _REFUSED


def _read_emails() -> Iterator[Message]:
    for email in mail.outbox:
        (recipient,) = email.to
        for text in email.body.split("\n\n"):
            if text.startswith("If the problem continues"):
                continue
            key, headline = re.match(r"(\w*)(.*)", text).groups()
            run_id = re.search(r"/runs/(\d+)/", text)
            event = _HEADLINES.get(headline, headline)
            yield Message(recipient, event, key, run_id and int(run_id[1]), text)


def _read_posts(webhook: WebhookServer) -> Iterator[Message]:
    for post in webhook.posts:
        for facts in post["events"]:
            at = facts.get("scheduled_at") and datetime.fromisoformat(facts["scheduled_at"])
            text = " ".join(f"{name}={value}" for name, value in facts.items() if value)
            yield Message("hook", facts["event"], facts["key"], facts.get("run"), text, at)
