"""The data of the ``pages`` benchmark, on any database. Call through ``Nodes.call``."""

import copy
import uuid
from datetime import timedelta

from django.db import connection, transaction
from django.db.models import QuerySet

from benchmarks.rows import analyze, copy_rows, earlier, execute
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Node, Run, RunTotal, Schedule

# Every nth run has long output.
LONG_EVERY = 50
OUTPUT_LENGTH = 20_000
NODES, ACTIVE_NODES = 60, 3
OPEN_RUNS = 60
AUDIT_ENTRIES = 20_000
# The seconds and number of each period: full retention for minutes and hours, and a year of days.
TOTALS = {"minute": (60, 2_880), "hour": (3_600, 336), "day": (86_400, 371)}
# The placeholder for an order in a call, and the first order, which is larger than any run's ID.
_ORDER, _FIRST_ORDER = 987_654_321_098_765, 70_000_000
_ZONES = ("UTC", "Asia/Jakarta", "Europe/Berlin")
_TIMES = ("scheduled_at", "due_at", "claimed_at", "started_at", "finished_at")
_OUTCOME = {
    "state": "CASE WHEN n % 1000 < 20 THEN 'failed' WHEN n % 1000 = 20 THEN 'lost'"
    " WHEN n % 1000 < 51 THEN 'skipped' ELSE 'succeeded' END",
    "reason": "CASE WHEN n % 1000 < 20 THEN 'error' WHEN n % 1000 = 20 THEN 'node_died'"
    " WHEN n % 1000 < 51 THEN 'overlap' ELSE '' END",
    "error": "CASE WHEN n % 1000 < 20 THEN 'OSError: The mail server answered 451.' ELSE '' END",
    "fingerprint": "CASE WHEN n % 1000 = 20 THEN 'node_died' WHEN n % 1000 < 20 THEN CASE n % 3"
    " WHEN 0 THEN 'OSError in shop.send_0' WHEN 1 THEN 'OSError in shop.send_1'"
    " ELSE 'OSError in shop.send_2' END END",
}


def fill(template: int, runs: int) -> None:
    """Insert ``runs`` copies of a run, one second apart, across 100 schedules.

    2% are failed, 0.1% lost and 3% skipped.
    """
    schedule = f"{Schedule.objects.earliest('pk').pk} + n % 100"
    values = {
        "schedule_id": schedule,
        "schedule_name": f"(SELECT name FROM distcron_schedule s WHERE s.id = {schedule})",
        **{name: earlier(f"r.{name}", "n") for name in _TIMES},
    }
    copy_rows(Run.objects.filter(pk=template), range(1, runs + 1), values | _OUTCOME)
    execute(
        "INSERT INTO distcron_runoutput (run_id, output, traceback) "
        f"SELECT id, '{'x' * OUTPUT_LENGTH}', '' FROM distcron_run "
        f"WHERE id % {LONG_EVERY} = 0 AND id <> {template} ORDER BY id"
    )
    analyze()


def add_related_rows() -> None:
    """Add nodes, totals, cron expressions, unfinished runs and audit entries."""
    with transaction.atomic():
        active = _add_nodes()
        _add_totals(active)
        _set_rules()
        _reopen_runs(active[0])
        _add_audit_entries()
    analyze()


def make_shops() -> None:
    """Give each customer two schedules. Some are frequent, have start jitter or are paused."""
    now = database_now()
    with transaction.atomic():
        _set_rules()
        for pk in Schedule.objects.values_list("pk", flat=True):
            row = QuerySet[Schedule](Schedule).filter(pk=pk)
            row.update(
                name=f"{('Export', 'Digest')[pk % 2]} for Shop {pk // 2}",
                tags=f"customer-{pk // 2}",
                job=("benchmarks.noop", "benchmarks.count")[pk % 2],
                spread_seconds=120 if pk % 10 in (1, 3) else 0,
                spread_by="random" if pk % 10 == 3 else "hashed",
            )
            if pk % 100 == 2:
                anchor = now - timedelta(seconds=pk)
                row.update(kind="interval", interval_seconds=5, interval_anchor=anchor)
            if pk % 20 == 4:
                until = now + timedelta(minutes=pk)
                row.update(state="paused", next_run_at=None, paused_until=until)
    analyze()


def add_tasks(finished: int, waiting: int) -> None:
    """Insert finished and then waiting runs of 30 tasks, all newer than the schedules' runs.

    The finished ones are one second apart, and 0.1% of them failed. The waiting ones are overdue.
    Each finished call has its own order, address and secret.
    """
    from benchmarks.page_tasks import TASKS

    for task in TASKS:
        task.enqueue(_ORDER, email=f"ada{_ORDER}@example.com", token=f"s3cr3t{_ORDER}", shop=1)
    templates = Run.objects.filter(pk__in=list(Run.objects.values_list("pk", flat=True)[:30]))
    ago = f"n * {len(TASKS)} + r.id % {len(TASKS)}"
    fails = f"({ago}) % 1001 = 500"
    kind = "CHAR" if connection.vendor == "mysql" else "text"
    order = f"CAST({_FIRST_ORDER} + {ago} AS {kind})"
    arguments = f"REPLACE(CAST(r.arguments AS {kind}), '{_ORDER}', {order})"
    values = {
        "arguments": arguments + "::jsonb" * (connection.vendor == "postgresql"),
        **dict.fromkeys(("effective_at", *_TIMES[1:]), earlier("r.due_at", ago)),
        "started_at": earlier("r.due_at", f"{ago} + 1"),
        "attempt": "1",
        "state": f"CASE WHEN {fails} THEN 'failed' ELSE 'succeeded' END",
        "reason": f"CASE WHEN {fails} THEN 'error' ELSE '' END",
        "error": f"CASE WHEN {fails} THEN 'OSError: The shop answered 503.' ELSE '' END",
        "fingerprint": f"CASE WHEN {fails} THEN 'OSError in shop.handle' END",
    }
    copy_rows(templates, range(finished // len(TASKS)), values)
    overdue = dict.fromkeys(("effective_at", "due_at"), earlier("r.due_at", "n"))
    if waiting:
        copy_rows(templates, range(waiting // len(TASKS)), overdue)
    analyze()


def _add_nodes() -> list[Node]:
    now, template = database_now(), Node.objects.get()
    nodes = [copy.copy(template) for _ in range(NODES)]
    for number, node in enumerate(nodes, 1):
        node.pk, node.name = uuid.uuid4(), f"web-{number}"
        node.state = "active" if number <= ACTIVE_NODES else "left"
        node.heartbeat_at = now - timedelta(seconds=number)
        node.expires_at = now + timedelta(days=1)
    return Node.objects.bulk_create(nodes)[:ACTIVE_NODES]


def _add_totals(nodes: list[Node]) -> None:
    for total in RunTotal.objects.filter(succeeded=1):
        seconds, count = TOTALS[total.period]
        for node in nodes:
            values = {"node_id": f"'{Node._meta.pk.get_db_prep_value(node.pk, connection)}'"}
            values["start"] = earlier("r.start", f"n * {seconds}")
            copy_rows(RunTotal.objects.filter(pk=total.pk), range(1, count + 1), values)


def _set_rules() -> None:
    now = database_now()
    for pk in Schedule.objects.values_list("pk", flat=True):
        frequent = {0: "*/5 * * * *", 1: f"{pk % 60} * * * *"}
        # A plain queryset does not plan the schedule again.
        QuerySet(Schedule).filter(pk=pk).update(
            kind="cron",
            cron=frequent.get(pk % 10, f"{pk % 60} {pk % 24} * * *"),
            interval_seconds=None,
            interval_anchor=None,
            next_run_at=now + timedelta(minutes=pk),
            timezone=_ZONES[pk % 3],
            state="active" if pk % 100 else "paused",
        )


def _reopen_runs(node: Node) -> None:
    """Leave some runs running and some queued, as in a busy minute."""
    for pk in Run.objects.values_list("pk", flat=True)[:OPEN_RUNS]:
        Run.objects.filter(pk=pk).update(
            state="queued" if pk % 3 else "running",
            finished_at=None,
            reason="",
            fingerprint=None,
            owner_token="x",
            node=node,
        )


def _add_audit_entries() -> None:
    first = Schedule.objects.earliest("pk")
    entry = AuditEntry.objects.create(
        at=database_now(),
        actor="siti",
        via="admin",
        verb="change",
        object_type="schedule",
        object_id=str(first.pk),
        object_label=first.name,
        reason="x",
        before={"cron": "0 * * * *"},
        after={"cron": "5 * * * *"},
    )
    values = {"at": earlier("r.at", "n * 60"), "object_id": f"{first.pk} + n % 1000"}
    copy_rows(AuditEntry.objects.filter(pk=entry.pk), range(1, AUDIT_ENTRIES), values)
