"""A week of sample data for the browser tests."""

import random
import uuid
from datetime import UTC, datetime, timedelta
from typing import Any

from distcron_app import __version__
from distcron_app import cron as cron_rule
from distcron_app.lifecycle import audit
from distcron_app.models import (
    Attempt,
    AuditEntry,
    Backfill,
    Deployment,
    Node,
    Notification,
    Run,
    RunDay,
    RunOutput,
    Schedule,
)
from distcron_app.schedules import Entry, apply

TRACEBACK = """Traceback (most recent call last):
  File "/srv/shop/billing/jobs.py", line 41, in close_invoices
    send_summary(closed)
  File "/srv/shop/billing/mail.py", line 17, in send_summary
    connection.sendmail(sender, receivers, message)
  File "/srv/venv/lib/python3.15/site-packages/mailer/transport.py", line 212, in sendmail
    raise MailError(code, answer)
billing.mail.MailError: 451 The mail server is busy, try again later.
"""
SCHEDULES = [
    ("nightly-report", "Nightly report", "project.demo.slow_report", "30 2 * * *", "Asia/Jakarta"),
    ("invoice-close", "Close invoices", "project.demo.invoice_close", "0 * * * *", "Asia/Jakarta"),
    ("mail-digest", "Mail digest", "project.demo.flaky_mail", "*/10 * * * *", "Asia/Jakarta"),
    ("sync-orders", "Sync orders", "project.demo.heartbeat", "*/5 * * * *", "America/New_York"),
    ("greet-team", "Greet the team", "project.demo.greet", "0 9 * * mon-fri", "Europe/Riga"),
    ("legacy-sync", "Legacy sync", "project.demo.heartbeat", "15 * * * *", "America/Sao_Paulo"),
]


def seed(now: datetime | None = None) -> dict[str, Any]:
    """Create nodes, schedules and runs in every state, and return the notable rows."""
    now = (now or datetime.now(UTC)).replace(microsecond=0)
    nodes = _nodes(now)
    schedules = {key: _schedule(key, *rest) for key, *rest in SCHEDULES}
    Schedule.objects.filter(key="legacy-sync").update(
        state="paused",
        state_reason="Vendor outage until Monday",
        state_by="ratna",
        state_at=now - timedelta(days=2),
        next_run_at=None,
    )
    audit.record(
        actor="ratna",
        via="dashboard",
        verb="pause",
        target=schedules["legacy-sync"],
        reason="Vendor outage until Monday",
        before={"state": "active"},
        after={"state": "paused"},
    )
    AuditEntry.objects.update(at=now - timedelta(days=2))
    audit.record(
        actor="siti",
        via="cli",
        verb="add",
        target=schedules["greet-team"],
        after=audit.snapshot(schedules["greet-team"]),
    )
    broken = _schedule("old-export", "Old export", "shop.export", "0 4 * * *", "Asia/Jakarta")
    Schedule.objects.filter(pk=broken.pk).mark_invalid("Job 'shop.export': not registered.")
    _long_history(schedules["invoice-close"], now)
    _history(schedules, nodes, now)
    notable = _notable(schedules, nodes, now)
    _deployments(now)
    _notifications(notable["failed"], now)
    return notable


def seed_shops(size: int) -> None:
    """Create ``size`` schedules in the project's time zone, without runs.

    Four are the project's own. Each customer has two, and 4, 42 and 420 are always customers.
    """
    job = "project.demo.heartbeat"
    entries = [
        Entry(key, job, cron_rule(rule), name=name)
        for key, name, rule in (
            ("bank-import", "Bank import", "0 2 * * *"),
            ("clean-up", "Billing clean up", "30 3 * * *"),
            ("month-end", "Month end", "0 18 LW * *"),
            ("sync-stock", "Sync stock", "0 */4 * * *"),
        )
    ]
    customers = list(dict.fromkeys([4, 42, 420, *range(1, size)]))[: (size - len(entries)) // 2]
    entries += [
        Entry(
            f"{kind}-{number}",
            job,
            cron_rule(f"{number % 60} {hour} * * *"),
            name=f"{kind.title()} for Shop {number}",
            tags=f"customer-{number}",
        )
        for number in customers
        for kind, hour in (("digest", 8), ("export", 23))
    ]
    apply(entries)


def _nodes(now: datetime) -> list[Node]:
    rows = []
    for number, (state, age, running) in enumerate(
        [("active", 2, 1), ("active", 4, 1), ("draining", 1, 1), ("dead", 4000, 0)], start=1
    ):
        beat = now - timedelta(seconds=age)
        alive_for = 3600 if state != "dead" else 15
        rows.append(
            Node.objects.create(
                id=uuid.uuid4(),
                name=f"web-{number}",
                host=f"app-{number}.shop.internal",
                pid=4000 + number * 37,
                version=__version__,
                environment="",
                drain_seconds=25,
                state=state,
                started_at=now - timedelta(hours=30),
                heartbeat_at=beat,
                expires_at=beat + timedelta(seconds=alive_for),
                slots=16,
                running=running,
                tick_lag_ms=number * 2,
                clock_offset_ms=number - 3,
                memory_mb=80 + number * 4,
                claimed_last_hour=running * 270,
                drain_until=now + timedelta(seconds=24) if state == "draining" else None,
            )
        )
    return rows


def _schedule(key: str, name: str, job: str, cron: str, zone: str) -> Schedule:
    arguments: dict[str, Any] = {"batch": 25} if job.endswith("invoice_close") else {}
    if job.endswith("greet"):
        arguments = {"name": "team", "language": "id"}
    return Schedule.objects.create(
        key=key, name=name, job=job, cron=cron, timezone=zone, arguments=arguments
    )


def _long_history(invoices: Schedule, now: datetime) -> None:
    """Create three months of history and audit entries for one schedule."""
    invoices.cron = "30 * * * *"
    before = audit.snapshot(invoices)
    invoices.cron = "0 * * * *"
    invoices.owner, invoices.tags = "Finance", "billing monthly"
    invoices.runbook_url = "https://wiki.shop.internal/close-invoices"
    invoices.notes = "Hubungi bagian keuangan."
    invoices.save()
    audit.record(
        actor="ratna",
        via="admin",
        verb="change",
        target=invoices,
        reason="Bank tutup pukul 18",
        before={"cron": before["cron"]},
        after={"cron": invoices.cron},
    )
    RunDay.objects.bulk_create(
        RunDay(
            schedule=invoices,
            day=(now - timedelta(days=ago)).date(),
            succeeded=24 - ago % 7 // 5 - ago % 11 // 9,
            failed=ago % 7 // 5,
            skipped=ago % 11 // 9,
        )
        for ago in range(2, 80)
        if ago % 30
    )


def _history(schedules: dict[str, Schedule], nodes: list[Node], now: datetime) -> None:
    draw = random.Random(7)
    names = ["sync-orders", "mail-digest", "invoice-close"]
    runs = []
    for step in range(90, 0, -1):
        at = (now - timedelta(minutes=10 * step)).replace(second=0, microsecond=500_000)
        key = names[step % 3]
        failed = key == "mail-digest" and step % 4 == 0
        unsaved = unsaved_run(
            schedules[key],
            at,
            "failed" if failed else "succeeded",
            node=nodes[step % 3],
            seconds=draw.uniform(0.2, 40),
            reason="error" if failed else "",
            fingerprint="ConnectionError in project.demo.jobs.flaky_mail" if failed else None,
            error="ConnectionError: The mail server answered 451." if failed else "",
            result=None if failed else {"rows": step * 3},
        )
        runs.append(unsaved)
    Run.objects.bulk_create(runs)


def _deployments(now: datetime) -> None:
    """Create three deployments that are newer than the schedules."""
    Schedule.objects.update(created_at=now - timedelta(days=80))
    releases = ["2026.10.0", "2026.11.0", "2026.11.1"]
    for before, release, ago in zip(["", *releases], releases, (60, 30, 0.2), strict=False):
        at = now - timedelta(days=ago)
        Deployment.objects.create(at=at, release=release, before=before)


def _notifications(failed: Run, now: datetime) -> None:
    """Create a sent, a pending and an undeliverable notification for a run."""
    facts = {
        "key": "invoice-close",
        "name": failed.schedule_name,
        "timezone": "Asia/Jakarta",
        "run": failed.pk,
        "error": failed.error,
    }
    arrived = {"sent_at": failed.finished_at, "answer": "HTTP 200: ok"}
    put_off = {"due_at": now + timedelta(minutes=9), "tries": 4, "error": "HTTP 503"}
    given_up = {"tries": 12, "error": "siti@example.com: 550 5.1.1"}
    for recipient, sent in {
        "room": arrived,
        "pager": put_off,
        "siti@example.com": given_up,
    }.items():
        Notification.objects.create(
            schedule=failed.schedule,
            event="failed",
            at=failed.finished_at,
            planned_at=failed.finished_at,
            recipient=recipient,
            facts=facts,
            **sent,
        )


def report_output(count: int) -> str:
    """Return the report job's output after the given number of pages."""
    return "".join(f"page {number} of 80 written\n" for number in range(1, count + 1))


def run(schedule: Schedule, at: datetime, state: str, **given: Any) -> Run:
    """Insert one run as the scheduler would have left it."""
    row = unsaved_run(schedule, at, state, **given)
    row.save()
    return row


def unsaved_run(schedule: Schedule, at: datetime, state: str, **given: Any) -> Run:
    seconds = given.pop("seconds", None)
    started = (
        None if state in ("queued", "claimed", "skipped") else at + timedelta(milliseconds=104)
    )
    values = {
        "schedule_name": schedule.name,
        "job": schedule.job,
        "arguments": schedule.arguments,
        "delivery": schedule.delivery,
        "scheduled_at": at,
        "due_at": at,
        "state": state,
        "attempt": int(started is not None),
        "fencing_token": 4711,
        "owner_token": "a" * 32,
        "claimed_at": at + timedelta(milliseconds=61),
        "started_at": started,
        "finished_at": started + timedelta(seconds=seconds) if started and seconds else None,
    }
    if state == "skipped":
        values |= {"claimed_at": None, "finished_at": at, "owner_token": ""}
    return Run(schedule=schedule, **(values | given))


def _notable(schedules: dict[str, Schedule], nodes: list[Node], now: datetime) -> dict[str, Any]:
    invoices, digest = schedules["invoice-close"], schedules["mail-digest"]
    report = schedules["nightly-report"]
    failed = run(
        invoices,
        now - timedelta(minutes=31),
        "failed",
        node=nodes[1],
        seconds=12.4,
        reason="error",
        error="MailError: 451 The mail server is busy, try again later.",
        fingerprint="MailError in billing.mail.send_summary",
        arguments={"batch": 25, "api_token": "hidden-value-1"},
    )
    RunOutput.objects.create(
        run=failed,
        traceback=TRACEBACK,
        output="".join(f"invoice {number} closed\n" for number in range(1, 26)),
    )
    lost = run(
        report,
        now - timedelta(hours=3),
        "lost",
        node=nodes[3],
        seconds=41,
        reason="node_died",
        fingerprint="node_died",
    )
    recovered = run(
        report,
        now - timedelta(hours=2),
        "succeeded",
        node=nodes[0],
        seconds=61,
        attempt=2,
        delivery="at_least_once",
        recoveries=1,
        fencing_token=4713,
        first_started_at=now - timedelta(hours=2),
        started_at=now - timedelta(hours=2, seconds=-22),
        result={"pages": 80},
    )
    Attempt.objects.create(
        run=recovered,
        number=1,
        node=nodes[3],
        fencing_token=4712,
        reason="node_died",
        started_at=now - timedelta(hours=2),
        ended_at=now - timedelta(hours=2, seconds=-16),
        late_state="succeeded",
        late_at=now - timedelta(hours=2, seconds=-50),
        progress_percent=42.0,
        progress_message="Page 34 of 80",
    )
    late = run(
        digest,
        now - timedelta(hours=5, seconds=1),
        "succeeded",
        node=nodes[2],
        seconds=90,
        late=True,
    )
    running = run(
        report,
        now - timedelta(seconds=41),
        "running",
        node=nodes[0],
        progress_percent=58.0,
        progress_message="Page 46 of 80",
        checkpoint={"page": 45, "file": "report-2026-11.pdf"},
    )
    RunOutput.objects.create(run=running, output=report_output(46))
    run(digest, now - timedelta(seconds=8), "running", node=nodes[1])
    run(schedules["sync-orders"], now - timedelta(seconds=12), "running", node=nodes[2])
    skipped = run(
        report,
        now - timedelta(seconds=20),
        "skipped",
        reason="overlap",
        details={"blocked_by": running.pk},
        attempt=0,
    )
    first = now - timedelta(hours=9, minutes=4)
    coalesced = run(
        schedules["sync-orders"],
        first,
        "skipped",
        reason="coalesced",
        attempt=0,
        details={
            "first_at": first.isoformat(),
            "count": 12,
            "last_at": (first + timedelta(minutes=55)).isoformat(),
        },
    )
    queued = run(
        invoices,
        now,
        "queued",
        scheduled_at=None,
        trigger="manual",
        triggered_by="ratna",
        claimed_at=None,
        owner_token="",
        fencing_token=0,
        attempt=0,
    )
    backfill = Backfill.objects.create(
        schedule=invoices,
        schedule_name=invoices.name,
        first_at=now - timedelta(days=3),
        last_at=now - timedelta(days=2),
        planned=24,
        by="ratna",
        reason="Tarif pajak salah",
        created_at=now - timedelta(hours=6),
        state="done",
        state_at=now - timedelta(hours=5),
    )
    return {
        "now": now,
        "backfill": backfill,
        "failed": failed,
        "lost": lost,
        "recovered": recovered,
        "late": late,
        "running": running,
        "skipped": skipped,
        "coalesced": coalesced,
        "queued": queued,
        "schedule": invoices,
        "paused": schedules["legacy-sync"],
        "nodes": nodes,
    }
