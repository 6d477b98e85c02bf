"""Create the tables. This includes the migrations up to 0009, in which no release ended."""

import uuid

import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models

import distcron_app.clock
import distcron_app.database.instants
import distcron_app.models.audit
import distcron_app.models.backfills
import distcron_app.models.calendars
import distcron_app.models.chains
import distcron_app.models.indexes
import distcron_app.models.nodes
import distcron_app.models.notifications
import distcron_app.models.policies
import distcron_app.models.runs
import distcron_app.models.schedules
import distcron_app.models.totals

SCHEDULE_PARAMETERS = {"fillfactor": 50, "autovacuum_vacuum_scale_factor": 0.02}
SINGLE_CONDITIONS = """
SELECT c.conname, a.attname
FROM pg_constraint c JOIN pg_attribute a ON a.attrelid = c.conrelid AND a.attnum = c.conkey[1]
WHERE c.contype = 'c' AND c.conrelid = %s::regclass
  AND pg_get_constraintdef(c.oid) = format('CHECK ((%%I >= 0))', a.attname)
ORDER BY a.attnum
"""


def index_open_runs(apps, schema_editor):
    """Give MariaDB, MySQL and SQLite a full index for the open runs.

    The first two have no partial indexes. SQLite uses one only for literals, never for parameters.
    """
    if schema_editor.connection.vendor in ("mysql", "sqlite"):
        schema_editor.execute("CREATE INDEX distcron_run_open_due ON distcron_run (state, due_at)")


def tune_schedule_table(apps, schema_editor):
    """Let PostgreSQL write schedules cheaply, because each changes with every run.

    A half-empty page has room for the next version of its rows. Until a vacuum, every poll reads
    the dead entries at the front of the index on ``next_run_at``. Django also adds a constraint for
    each of over twenty numbers that must not be negative; a single one takes a fraction of the time.
    """
    if schema_editor.connection.vendor != "postgresql":
        return
    table = "distcron_schedule"
    parameters = ", ".join(f"{name} = {value}" for name, value in SCHEDULE_PARAMETERS.items())
    schema_editor.execute(f"ALTER TABLE {table} SET ({parameters})")
    with schema_editor.connection.cursor() as cursor:
        cursor.execute(SINGLE_CONDITIONS, [table])
        found = cursor.fetchall()
    if found:
        dropped = ", ".join(f'DROP CONSTRAINT "{name}"' for name, _column in found)
        columns = ", ".join(f'"{column}"' for _name, column in found)
        added = f"ADD CONSTRAINT {table}_not_negative CHECK (least({columns}) >= 0)"
        schema_editor.execute(f"ALTER TABLE {table} {dropped}, {added}")


class Migration(migrations.Migration):
    initial = True

    replaces = [
        ("distcron", "0002_open_runs_without_partial_index"),
        ("distcron", "0003_schedule_storage"),
        ("distcron", "0004_notifications"),
        ("distcron", "0005_tokens_and_releases"),
        ("distcron", "0006_deployments_and_answers"),
        ("distcron", "0007_run_counts"),
        ("distcron", "0008_overridden"),
        ("distcron", "0009_leases_lost"),
    ]

    dependencies = [
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name="Calendar",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("name", models.CharField(max_length=100, unique=True, verbose_name="name")),
                (
                    "timezone",
                    models.CharField(
                        default=distcron_app.models.calendars.default_timezone,
                        help_text="Determines when each day begins and ends.",
                        max_length=64,
                        verbose_name="time zone",
                    ),
                ),
                (
                    "weekdays",
                    models.CharField(
                        blank=True,
                        help_text="Monday is 1, Sunday is 7; for example 6,7 for weekends.",
                        max_length=13,
                        verbose_name="excluded weekdays",
                    ),
                ),
                ("revision", models.UUIDField(default=uuid.uuid4, editable=False)),
            ],
            options={
                "verbose_name": "holiday calendar",
                "verbose_name_plural": "holiday calendars",
                "ordering": ["name"],
            },
        ),
        migrations.CreateModel(
            name="ChainGraph",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
            ],
            options={
                "verbose_name": "chain graph",
                "verbose_name_plural": "chain graphs",
            },
        ),
        migrations.CreateModel(
            name="Maintenance",
            fields=[
                (
                    "id",
                    models.PositiveSmallIntegerField(default=1, primary_key=True, serialize=False),
                ),
                ("is_on", models.BooleanField(default=False, verbose_name="on")),
                (
                    "until",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="until"
                    ),
                ),
                ("reason", models.CharField(blank=True, max_length=500, verbose_name="reason")),
                ("by", models.CharField(blank=True, max_length=150, verbose_name="by")),
                (
                    "at",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="at"
                    ),
                ),
            ],
            options={
                "verbose_name": "maintenance",
                "verbose_name_plural": "maintenance",
            },
        ),
        migrations.CreateModel(
            name="Node",
            fields=[
                (
                    "id",
                    models.UUIDField(
                        default=uuid.uuid4, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("name", models.CharField(max_length=100, verbose_name="name")),
                ("host", models.CharField(max_length=255, verbose_name="host")),
                ("pid", models.IntegerField(verbose_name="process id")),
                ("version", models.CharField(max_length=40, verbose_name="version")),
                (
                    "zone_data",
                    models.CharField(
                        blank=True, default="", max_length=10, verbose_name="time zone data"
                    ),
                ),
                (
                    "state",
                    models.CharField(
                        choices=distcron_app.models.nodes.Node.State.pairs,
                        default="active",
                        max_length=10,
                        verbose_name="state",
                    ),
                ),
                ("started_at", distcron_app.database.instants.InstantField(verbose_name="started")),
                (
                    "heartbeat_at",
                    distcron_app.database.instants.InstantField(verbose_name="heartbeat"),
                ),
                (
                    "expires_at",
                    distcron_app.database.instants.InstantField(verbose_name="lease expiry"),
                ),
                ("queues", models.JSONField(blank=True, default=list, verbose_name="queues")),
                ("slots", models.PositiveIntegerField(default=0, verbose_name="slots")),
                ("running", models.PositiveIntegerField(default=0, verbose_name="running")),
                ("tick_lag_ms", models.IntegerField(default=0, verbose_name="loop lag (ms)")),
                (
                    "clock_offset_ms",
                    models.IntegerField(default=0, verbose_name="clock offset (ms)"),
                ),
                ("memory_mb", models.PositiveIntegerField(default=0, verbose_name="memory (MB)")),
                (
                    "claimed_last_hour",
                    models.PositiveIntegerField(default=0, verbose_name="claimed in the last hour"),
                ),
                (
                    "drain_until",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="drain deadline"
                    ),
                ),
                ("alert", models.CharField(blank=True, max_length=300, verbose_name="alert")),
                (
                    "release",
                    models.CharField(
                        blank=True,
                        db_default="",
                        default="",
                        max_length=100,
                        verbose_name="release",
                    ),
                ),
                (
                    "leases_lost",
                    models.PositiveIntegerField(
                        db_default=0, default=0, verbose_name="leases lost"
                    ),
                ),
            ],
            options={
                "verbose_name": "node",
                "verbose_name_plural": "nodes",
                "ordering": ["name", "started_at"],
                "permissions": [("drain_node", "Can drain a node")],
                "indexes": [
                    models.Index(fields=["state", "expires_at"], name="distcron_node_lease")
                ],
            },
        ),
        migrations.CreateModel(
            name="ScopeLock",
            fields=[
                ("bucket", models.PositiveSmallIntegerField(primary_key=True, serialize=False)),
            ],
            options={
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="AuditEntry",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "at",
                    distcron_app.database.instants.InstantField(
                        default=distcron_app.clock.utc_now, verbose_name="at"
                    ),
                ),
                ("actor", models.CharField(max_length=150, verbose_name="actor")),
                (
                    "via",
                    models.CharField(
                        choices=distcron_app.models.audit.AuditEntry.Via.pairs,
                        max_length=20,
                        verbose_name="source",
                    ),
                ),
                (
                    "verb",
                    models.CharField(
                        choices=distcron_app.models.audit.AuditEntry.Verb.pairs,
                        max_length=30,
                        verbose_name="action",
                    ),
                ),
                ("object_type", models.CharField(max_length=30, verbose_name="object type")),
                ("object_id", models.CharField(max_length=40, verbose_name="object id")),
                ("object_label", models.CharField(max_length=200, verbose_name="object")),
                ("reason", models.CharField(blank=True, max_length=500, verbose_name="reason")),
                ("before", models.JSONField(blank=True, null=True, verbose_name="before")),
                ("after", models.JSONField(blank=True, null=True, verbose_name="after")),
                (
                    "idempotency_key",
                    models.CharField(blank=True, max_length=64, null=True, unique=True),
                ),
                (
                    "user",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.SET_NULL,
                        related_name="+",
                        to=settings.AUTH_USER_MODEL,
                        verbose_name="user",
                    ),
                ),
            ],
            options={
                "verbose_name": "audit entry",
                "verbose_name_plural": "audit entries",
                "ordering": ["-id"],
                "indexes": [
                    models.Index(fields=["object_type", "object_id"], name="distcron_audit_object")
                ],
            },
        ),
        migrations.CreateModel(
            name="NotificationLook",
            fields=[
                (
                    "id",
                    models.PositiveSmallIntegerField(default=1, primary_key=True, serialize=False),
                ),
                ("until", distcron_app.database.instants.InstantField(verbose_name="until")),
            ],
            options={
                "verbose_name": "notification cursor",
                "verbose_name_plural": "notification cursors",
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="ApiToken",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "name",
                    models.CharField(
                        help_text="Identifies the client that uses this token.",
                        max_length=100,
                        verbose_name="name",
                    ),
                ),
                ("digest", models.CharField(editable=False, max_length=64, unique=True)),
                ("hint", models.CharField(editable=False, max_length=12, verbose_name="token")),
                (
                    "created_at",
                    distcron_app.database.instants.InstantField(
                        default=distcron_app.clock.utc_now, editable=False, verbose_name="created"
                    ),
                ),
                (
                    "expires_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="expires"
                    ),
                ),
                (
                    "last_used_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, editable=False, null=True, verbose_name="last used"
                    ),
                ),
                (
                    "user",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="+",
                        to=settings.AUTH_USER_MODEL,
                        verbose_name="user",
                    ),
                ),
            ],
            options={
                "verbose_name": "API token",
                "verbose_name_plural": "API tokens",
                "ordering": ["-id"],
                "default_permissions": ("add", "view", "delete"),
            },
        ),
        migrations.CreateModel(
            name="Deployment",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("at", distcron_app.database.instants.InstantField(verbose_name="at")),
                ("release", models.CharField(max_length=100, verbose_name="release")),
                (
                    "before",
                    models.CharField(
                        blank=True, default="", max_length=100, verbose_name="previous release"
                    ),
                ),
            ],
            options={
                "verbose_name": "deployment",
                "verbose_name_plural": "deployments",
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="ScheduleCounts",
            fields=[
                (
                    "id",
                    models.PositiveSmallIntegerField(default=1, primary_key=True, serialize=False),
                ),
                ("until", distcron_app.database.instants.InstantField(verbose_name="until")),
                ("counts", models.JSONField(default=dict, verbose_name="counts")),
            ],
            options={
                "verbose_name": "counts by schedule",
                "verbose_name_plural": "counts by schedule",
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="Schedule",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "next_run_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, editable=False, null=True, verbose_name="next run"
                    ),
                ),
                (
                    "fencing_token",
                    models.BigIntegerField(default=0, editable=False, verbose_name="fencing token"),
                ),
                (
                    "runs_planned",
                    models.PositiveIntegerField(
                        default=0, editable=False, verbose_name="runs so far"
                    ),
                ),
                (
                    "version",
                    models.PositiveIntegerField(default=1, editable=False, verbose_name="version"),
                ),
                (
                    "priority",
                    models.SmallIntegerField(
                        default=0,
                        help_text="Higher priorities run first (-100 to 100).",
                        verbose_name="priority",
                    ),
                ),
                (
                    "state",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.State.pairs,
                        default="active",
                        max_length=10,
                        verbose_name="state",
                    ),
                ),
                (
                    "key",
                    models.SlugField(
                        db_index=False,
                        help_text="Identifier for the CLI and API. Letters, digits, hyphens and underscores.",
                        max_length=100,
                        verbose_name="key",
                    ),
                ),
                (
                    "overlap",
                    models.CharField(
                        choices=distcron_app.models.policies.Policies.Overlap.pairs,
                        default="skip",
                        help_text="Applies if a run is due while an earlier one is still active.",
                        max_length=10,
                        verbose_name="overlap policy",
                    ),
                ),
                (
                    "max_active",
                    models.PositiveSmallIntegerField(
                        blank=True,
                        help_text="Defaults to 1, or to no limit if runs may be concurrent.",
                        null=True,
                        verbose_name="maximum active runs",
                    ),
                ),
                (
                    "max_queued",
                    models.PositiveSmallIntegerField(
                        default=100,
                        help_text="Further runs are skipped while the queue is full.",
                        verbose_name="maximum queued runs",
                    ),
                ),
                (
                    "misfire",
                    models.CharField(
                        choices=distcron_app.models.policies.Policies.Misfire.pairs,
                        default="run_latest",
                        help_text="Applies to runs that were missed during an outage. Skipped runs are recorded.",
                        max_length=10,
                        verbose_name="misfire policy",
                    ),
                ),
                (
                    "misfire_grace_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="A run counts as missed after this delay. Leave blank to use the project setting.",
                        null=True,
                        verbose_name="misfire grace period (seconds)",
                    ),
                ),
                (
                    "catchup_window_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Missed runs older than this are skipped. Defaults to the schedule's period, but at least 5 minutes and at most 24 hours.",
                        null=True,
                        verbose_name="catch-up window (seconds)",
                    ),
                ),
                (
                    "catchup_max",
                    models.PositiveSmallIntegerField(
                        default=100,
                        help_text="Maximum number of missed runs to catch up. Older ones are skipped.",
                        verbose_name="maximum catch-up runs",
                    ),
                ),
                (
                    "catchup_per_minute",
                    models.PositiveSmallIntegerField(
                        blank=True,
                        help_text="Leave blank to start each run as soon as the previous one ends.",
                        null=True,
                        verbose_name="catch-up runs per minute",
                    ),
                ),
                (
                    "start_deadline_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="A run is skipped if it has not started this long after its scheduled time.",
                        null=True,
                        verbose_name="start deadline (seconds)",
                    ),
                ),
                (
                    "max_attempts",
                    models.PositiveSmallIntegerField(
                        default=1,
                        help_text="Includes the first attempt. Enter 2 or more to retry after an error.",
                        verbose_name="maximum attempts",
                    ),
                ),
                (
                    "backoff",
                    models.CharField(
                        choices=distcron_app.models.policies.Policies.Backoff.pairs,
                        default="exponential",
                        max_length=12,
                        verbose_name="retry backoff",
                    ),
                ),
                (
                    "backoff_delays",
                    models.CharField(
                        default="10",
                        help_text="One number, or several for a list of delays: 10, 60, 300.",
                        max_length=200,
                        verbose_name="retry delay (seconds)",
                    ),
                ),
                (
                    "backoff_longest_seconds",
                    models.PositiveIntegerField(
                        default=3600, verbose_name="maximum retry delay (seconds)"
                    ),
                ),
                (
                    "backoff_jitter",
                    models.CharField(
                        choices=distcron_app.models.policies.Policies.Jitter.pairs,
                        default="full",
                        help_text="Randomizes the delay so that jobs do not all retry at once.",
                        max_length=5,
                        verbose_name="retry jitter",
                    ),
                ),
                (
                    "retry_on",
                    models.TextField(
                        blank=True,
                        help_text="Dotted paths of exception classes, one per line. Leave blank to retry on any error.",
                        verbose_name="retry only on",
                    ),
                ),
                (
                    "give_up_on",
                    models.TextField(
                        blank=True,
                        help_text="Dotted paths of exception classes, one per line.",
                        verbose_name="never retry on",
                    ),
                ),
                (
                    "retry_stops_at_next",
                    models.BooleanField(
                        default=False, verbose_name="stop retrying when the next run is due"
                    ),
                ),
                (
                    "on_resume",
                    models.CharField(
                        choices=distcron_app.models.policies.Policies.OnResume.pairs,
                        default="from_now",
                        help_text="Applies when the schedule is resumed.",
                        max_length=10,
                        verbose_name="runs missed while paused",
                    ),
                ),
                (
                    "auto_pause_after",
                    models.PositiveSmallIntegerField(
                        blank=True,
                        help_text="Pauses the schedule after this many consecutive failed or lost runs. Retries and manual runs do not count. Leave blank to disable.",
                        null=True,
                        verbose_name="auto-pause after (failures)",
                    ),
                ),
                (
                    "auto_pause_minutes",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Leave blank to keep the schedule paused until it is resumed manually.",
                        null=True,
                        verbose_name="auto-resume after (minutes)",
                    ),
                ),
                (
                    "run_timeout_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="The job is stopped after this time. Leave blank for no timeout.",
                        null=True,
                        verbose_name="timeout per attempt (seconds)",
                    ),
                ),
                (
                    "total_timeout_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Covers all attempts, from the start of the first. Leave blank for no timeout.",
                        null=True,
                        verbose_name="total timeout (seconds)",
                    ),
                ),
                (
                    "kill_grace_seconds",
                    models.PositiveSmallIntegerField(
                        default=10,
                        help_text="Time to exit after a timeout or cancellation. The job's process gets SIGTERM halfway through, and is killed with its children at the end. Enter 0 to kill it immediately.",
                        verbose_name="stop grace period (seconds)",
                    ),
                ),
                (
                    "retry_on_timeout",
                    models.BooleanField(default=False, verbose_name="retry after a timeout"),
                ),
                (
                    "isolation",
                    models.CharField(
                        choices=distcron_app.models.policies.Policies.Isolation.pairs,
                        default="shared",
                        help_text="A reused process starts sooner, and keeps global variables between runs. Only a new process can have a memory limit.",
                        max_length=10,
                        verbose_name="isolation",
                    ),
                ),
                (
                    "memory_limit_mb",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Requires a new process for each attempt. Leave blank for no limit.",
                        null=True,
                        verbose_name="memory limit (MB)",
                    ),
                ),
                (
                    "max_recoveries",
                    models.PositiveSmallIntegerField(
                        default=1,
                        help_text="Number of times a run is restarted after its node or worker crashes, if the delivery guarantee allows it. Keep this low: the job may be causing the crashes.",
                        verbose_name="maximum crash recoveries",
                    ),
                ),
                (
                    "concurrency_key",
                    models.CharField(
                        blank=True,
                        help_text="The overlap policy counts the runs of all schedules with the same key. The key can include arguments: invoices-{customer}.",
                        max_length=200,
                        verbose_name="concurrency key",
                    ),
                ),
                (
                    "queue",
                    models.SlugField(
                        db_index=False,
                        default="default",
                        help_text="Only nodes that serve this queue run the job.",
                        verbose_name="queue",
                    ),
                ),
                (
                    "lock_level",
                    models.CharField(
                        default="standard",
                        help_text="The lock that a node holds during a run. Standard falls back to the database if Redis is unavailable; the other levels wait until their lock is available.",
                        max_length=20,
                        verbose_name="lock level",
                    ),
                ),
                (
                    "keep_days",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Older runs are deleted. Leave blank to use the project setting, or enter 0 for no limit.",
                        null=True,
                        verbose_name="retention (days)",
                    ),
                ),
                (
                    "keep_succeeded",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Includes skipped and cancelled runs. Leave blank to use the project setting, or enter 0 for no limit.",
                        null=True,
                        verbose_name="successful runs to keep",
                    ),
                ),
                (
                    "keep_failed",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Includes lost runs. Leave blank to use the project setting, or enter 0 for no limit.",
                        null=True,
                        verbose_name="failed runs to keep",
                    ),
                ),
                ("name", models.CharField(max_length=200, verbose_name="name")),
                ("job", models.CharField(max_length=100, verbose_name="job")),
                (
                    "arguments",
                    models.JSONField(
                        blank=True,
                        default=dict,
                        help_text='A JSON object of keyword arguments, for example {"batch": 100}.',
                        verbose_name="arguments",
                    ),
                ),
                (
                    "kind",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Kind.pairs,
                        default="cron",
                        max_length=10,
                        verbose_name="schedule type",
                    ),
                ),
                (
                    "cron",
                    models.CharField(
                        blank=True,
                        help_text="Five fields: minute hour day month weekday, for example 30 2 * * mon-fri. To combine several expressions, enter one per line.",
                        max_length=2020,
                        verbose_name="cron expression",
                    ),
                ),
                ("cron_canonical", models.CharField(blank=True, editable=False, max_length=2020)),
                (
                    "timezone",
                    models.CharField(
                        default=distcron_app.models.calendars.default_timezone,
                        max_length=64,
                        verbose_name="time zone",
                    ),
                ),
                (
                    "interval_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="1 to 31,536,000.",
                        null=True,
                        verbose_name="interval (seconds)",
                    ),
                ),
                (
                    "interval_anchor",
                    distcron_app.database.instants.InstantField(
                        blank=True,
                        help_text="The start of the first interval. Defaults to now.",
                        null=True,
                        verbose_name="interval start",
                    ),
                ),
                (
                    "run_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="run once at"
                    ),
                ),
                (
                    "calendar_every",
                    models.PositiveSmallIntegerField(blank=True, null=True, verbose_name="every"),
                ),
                (
                    "calendar_unit",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.CalendarUnit.pairs,
                        default="days",
                        max_length=6,
                        verbose_name="unit",
                    ),
                ),
                (
                    "calendar_date",
                    models.DateField(
                        blank=True,
                        help_text="The date of the first run. Day 31 becomes the last day of shorter months.",
                        null=True,
                        verbose_name="first day",
                    ),
                ),
                (
                    "calendar_time",
                    models.TimeField(blank=True, null=True, verbose_name="time of day"),
                ),
                (
                    "gap",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Gap.pairs,
                        default="shift",
                        help_text="Applies if daylight saving time skips a fixed time of day.",
                        max_length=6,
                        verbose_name="DST: skipped times",
                    ),
                ),
                (
                    "fold",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Fold.pairs,
                        default="first",
                        help_text="Applies if the end of daylight saving time repeats a fixed time of day.",
                        max_length=6,
                        verbose_name="DST: repeated times",
                    ),
                ),
                (
                    "starts_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="start date"
                    ),
                ),
                (
                    "ends_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="end date"
                    ),
                ),
                (
                    "max_runs",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="The schedule finishes after this many runs. Manual runs do not count.",
                        null=True,
                        verbose_name="maximum runs",
                    ),
                ),
                (
                    "calendar_action",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Excluded.pairs,
                        default="skip",
                        max_length=8,
                        verbose_name="on holidays",
                    ),
                ),
                (
                    "spread_seconds",
                    models.PositiveIntegerField(
                        default=0,
                        help_text="Delays each run by up to this long, to spread the load.",
                        verbose_name="start jitter (seconds)",
                    ),
                ),
                (
                    "spread_by",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Spread.pairs,
                        default="hashed",
                        max_length=6,
                        verbose_name="start jitter mode",
                    ),
                ),
                (
                    "spread_key",
                    models.CharField(
                        blank=True,
                        help_text="Schedules with the same key get the same delay. Leave blank for an independent delay.",
                        max_length=100,
                        verbose_name="start jitter key",
                    ),
                ),
                (
                    "delivery",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Delivery.pairs,
                        default="at_most_once",
                        help_text="Applies after a crash. At most once: the run is marked as lost. At least once: the run restarts, so the job must be idempotent. Transactional: the job's writes to this database are rolled back and the run restarts; other side effects may repeat.",
                        max_length=20,
                        verbose_name="delivery guarantee",
                    ),
                ),
                ("notes", models.TextField(blank=True, verbose_name="notes")),
                (
                    "owner",
                    models.CharField(
                        blank=True,
                        default="",
                        help_text="The person or team responsible for this schedule.",
                        max_length=150,
                        verbose_name="owner",
                    ),
                ),
                (
                    "tags",
                    models.CharField(
                        blank=True,
                        default="",
                        help_text="Separate tags with spaces.",
                        max_length=200,
                        verbose_name="tags",
                    ),
                ),
                (
                    "runbook_url",
                    models.URLField(
                        blank=True,
                        default="",
                        help_text="A link to instructions for handling failures.",
                        verbose_name="runbook",
                    ),
                ),
                (
                    "defined_in",
                    models.CharField(
                        blank=True,
                        default="",
                        editable=False,
                        max_length=255,
                        verbose_name="defined in code",
                    ),
                ),
                (
                    "left_code_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, editable=False, null=True, verbose_name="removed from code"
                    ),
                ),
                (
                    "state_reason",
                    models.CharField(blank=True, max_length=500, verbose_name="reason"),
                ),
                (
                    "state_by",
                    models.CharField(blank=True, max_length=150, verbose_name="changed by"),
                ),
                (
                    "state_at",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="changed at"
                    ),
                ),
                (
                    "paused_until",
                    distcron_app.database.instants.InstantField(
                        blank=True, null=True, verbose_name="paused until"
                    ),
                ),
                (
                    "planned_from",
                    distcron_app.database.instants.InstantField(
                        blank=True, editable=False, null=True
                    ),
                ),
                (
                    "planned_zones",
                    models.CharField(blank=True, default="", editable=False, max_length=10),
                ),
                (
                    "created_at",
                    distcron_app.database.instants.InstantField(
                        default=distcron_app.clock.utc_now, editable=False, verbose_name="created"
                    ),
                ),
                (
                    "updated_at",
                    distcron_app.database.instants.InstantField(
                        default=distcron_app.clock.utc_now, editable=False, verbose_name="updated"
                    ),
                ),
                (
                    "calendar",
                    models.ForeignKey(
                        blank=True,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.PROTECT,
                        related_name="schedules",
                        to="distcron.calendar",
                        verbose_name="holiday calendar",
                    ),
                ),
                (
                    "notify",
                    models.CharField(
                        blank=True,
                        db_default="",
                        default="",
                        help_text="Email addresses, or channels from NOTIFY_CHANNELS. Leave blank to use the project setting.",
                        max_length=500,
                        verbose_name="recipients",
                    ),
                ),
                (
                    "notify_on",
                    models.CharField(
                        blank=True,
                        db_default="",
                        default="",
                        help_text="Leave blank to use the project setting.",
                        max_length=60,
                        verbose_name="notify on",
                    ),
                ),
                (
                    "overridden",
                    models.JSONField(
                        blank=True, editable=False, null=True, verbose_name="values in code"
                    ),
                ),
            ],
            options={
                "verbose_name": "schedule",
                "verbose_name_plural": "schedules",
                "ordering": ["name", "id"],
                "permissions": [
                    ("run_schedule", "Can run a schedule now"),
                    ("backfill_schedule", "Can backfill a schedule"),
                    ("pause_schedule", "Can pause and resume a schedule"),
                    ("view_lock", "Can view locks"),
                    ("force_release_lock", "Can force-release a lock"),
                ],
                "indexes": [
                    models.Index(
                        fields=["state", "next_run_at", "priority"], name="distcron_schedule_due"
                    ),
                    models.Index(
                        condition=models.Q(("priority__gt", 0)),
                        fields=["state", "-priority", "next_run_at"],
                        name="distcron_schedule_priority",
                    ),
                    models.Index(
                        condition=models.Q(("calendar__isnull", False)),
                        fields=["calendar"],
                        name="distcron_schedule_calendar",
                    ),
                    models.Index(
                        condition=models.Q(("paused_until__isnull", False)),
                        fields=["paused_until"],
                        name="distcron_schedule_pause_end",
                    ),
                    models.Index(
                        condition=models.Q(("auto_pause_after__isnull", False)),
                        fields=["auto_pause_after"],
                        name="distcron_schedule_watched",
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("key",), name="distcron_schedule_key"),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("state__in", ["active", "paused", "exhausted", "invalid"])
                        ),
                        name="distcron_schedule_state",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("kind__in", ["cron", "interval", "calendar", "once", "manual"])
                        ),
                        name="distcron_schedule_kind",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("delivery__in", ["at_most_once", "at_least_once", "transactional"])
                        ),
                        name="distcron_schedule_delivery",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="CalendarEntry",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("first", models.DateField(verbose_name="first day")),
                ("last", models.DateField(verbose_name="last day")),
                ("summary", models.CharField(blank=True, max_length=200, verbose_name="name")),
                (
                    "calendar",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="entries",
                        to="distcron.calendar",
                        verbose_name="calendar",
                    ),
                ),
            ],
            options={
                "verbose_name": "excluded day",
                "verbose_name_plural": "excluded days",
                "ordering": ["first", "last"],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(("last__gte", models.F("first"))),
                        name="distcron_calendarentry_order",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="Dashboard",
            fields=[],
            options={
                "verbose_name": "dashboard",
                "verbose_name_plural": "dashboard",
                "proxy": True,
                "default_permissions": ("view",),
            },
            bases=("distcron.maintenance",),
        ),
        migrations.CreateModel(
            name="RunTotal",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "period",
                    models.CharField(
                        choices=distcron_app.models.totals.RunTotal.Period.pairs,
                        max_length=6,
                        verbose_name="period",
                    ),
                ),
                ("start", distcron_app.database.instants.InstantField(verbose_name="start")),
                ("succeeded", models.PositiveBigIntegerField(default=0, verbose_name="succeeded")),
                ("failed", models.PositiveBigIntegerField(default=0, verbose_name="failed")),
                ("cancelled", models.PositiveBigIntegerField(default=0, verbose_name="cancelled")),
                ("lost", models.PositiveBigIntegerField(default=0, verbose_name="lost")),
                ("skipped", models.PositiveBigIntegerField(default=0, verbose_name="skipped")),
                ("lag_0", models.PositiveBigIntegerField(default=0)),
                ("lag_1", models.PositiveBigIntegerField(default=0)),
                ("lag_2", models.PositiveBigIntegerField(default=0)),
                ("lag_3", models.PositiveBigIntegerField(default=0)),
                ("lag_4", models.PositiveBigIntegerField(default=0)),
                ("lag_5", models.PositiveBigIntegerField(default=0)),
                ("lag_6", models.PositiveBigIntegerField(default=0)),
                ("lag_7", models.PositiveBigIntegerField(default=0)),
                ("lag_8", models.PositiveBigIntegerField(default=0)),
                ("lag_9", models.PositiveBigIntegerField(default=0)),
                ("lag_10", models.PositiveBigIntegerField(default=0)),
                ("lag_11", models.PositiveBigIntegerField(default=0)),
                ("lag_12", models.PositiveBigIntegerField(default=0)),
                ("lag_13", models.PositiveBigIntegerField(default=0)),
                ("lag_14", models.PositiveBigIntegerField(default=0)),
                ("lag_15", models.PositiveBigIntegerField(default=0)),
                ("lag_16", models.PositiveBigIntegerField(default=0)),
                ("lag_17", models.PositiveBigIntegerField(default=0)),
                ("lag_18", models.PositiveBigIntegerField(default=0)),
                ("lag_19", models.PositiveBigIntegerField(default=0)),
                (
                    "node",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="totals",
                        to="distcron.node",
                        verbose_name="node",
                    ),
                ),
            ],
            options={
                "verbose_name": "run total",
                "verbose_name_plural": "run totals",
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("period", "start", "node"), name="distcron_runtotal_period"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="Backfill",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("schedule_name", models.CharField(max_length=200, verbose_name="schedule name")),
                ("first_at", distcron_app.database.instants.InstantField(verbose_name="from")),
                ("last_at", distcron_app.database.instants.InstantField(verbose_name="to")),
                ("arguments", models.JSONField(blank=True, null=True, verbose_name="arguments")),
                (
                    "overlap",
                    models.CharField(
                        choices=distcron_app.models.backfills.Backfill.Overlap.pairs,
                        default="one_by_one",
                        max_length=20,
                        verbose_name="overlap",
                    ),
                ),
                (
                    "most_active",
                    models.PositiveIntegerField(null=True, verbose_name="maximum concurrent runs"),
                ),
                (
                    "per_minute",
                    models.PositiveIntegerField(null=True, verbose_name="runs per minute"),
                ),
                (
                    "repeat",
                    models.CharField(
                        choices=distcron_app.models.backfills.Backfill.Repeat.pairs,
                        default="none",
                        max_length=10,
                        verbose_name="repeat",
                    ),
                ),
                ("planned", models.PositiveIntegerField(verbose_name="runs")),
                ("by", models.CharField(max_length=150, verbose_name="started by")),
                ("reason", models.CharField(blank=True, max_length=500, verbose_name="reason")),
                ("created_at", distcron_app.database.instants.InstantField(verbose_name="started")),
                (
                    "state",
                    models.CharField(
                        choices=distcron_app.models.backfills.Backfill.State.pairs,
                        default="active",
                        max_length=10,
                        verbose_name="state",
                    ),
                ),
                ("state_by", models.CharField(blank=True, max_length=150, verbose_name="ended by")),
                (
                    "state_reason",
                    models.CharField(blank=True, max_length=500, verbose_name="end reason"),
                ),
                (
                    "state_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="ended"),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_constraint=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="backfills",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
            ],
            options={
                "verbose_name": "backfill",
                "verbose_name_plural": "backfills",
                "ordering": ["-id"],
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        condition=models.Q(("state", "active")),
                        fields=["state"],
                        name="distcron_backfill_active",
                    )
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(("state__in", ["active", "done", "cancelled"])),
                        name="distcron_backfill_state",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="ChainLink",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "event",
                    models.CharField(
                        choices=distcron_app.models.chains.ChainLink.Event.pairs,
                        default="succeeded",
                        max_length=10,
                        verbose_name="when a run",
                    ),
                ),
                (
                    "follower",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="followed",
                        to="distcron.schedule",
                        verbose_name="schedule to trigger",
                    ),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="links",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
            ],
            options={
                "verbose_name": "chain link",
                "verbose_name_plural": "chain links",
                "ordering": ["schedule", "event", "follower"],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("schedule", "event", "follower"), name="distcron_chainlink_once"
                    ),
                    models.CheckConstraint(
                        condition=models.Q(("event__in", ["succeeded", "failed", "skipped"])),
                        name="distcron_chainlink_event",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="RunDay",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("day", models.DateField(verbose_name="day")),
                ("succeeded", models.PositiveBigIntegerField(default=0, verbose_name="succeeded")),
                ("failed", models.PositiveBigIntegerField(default=0, verbose_name="failed")),
                ("cancelled", models.PositiveBigIntegerField(default=0, verbose_name="cancelled")),
                ("lost", models.PositiveBigIntegerField(default=0, verbose_name="lost")),
                ("skipped", models.PositiveBigIntegerField(default=0, verbose_name="skipped")),
                (
                    "timed",
                    models.PositiveBigIntegerField(default=0, verbose_name="runs with a duration"),
                ),
                (
                    "total_seconds",
                    models.FloatField(default=0.0, verbose_name="total duration (seconds)"),
                ),
                (
                    "longest_seconds",
                    models.FloatField(default=0.0, verbose_name="longest duration (seconds)"),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="pruned_days",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
            ],
            options={
                "verbose_name": "pruned day",
                "verbose_name_plural": "pruned days",
                "constraints": [
                    models.UniqueConstraint(fields=("schedule", "day"), name="distcron_runday_day")
                ],
            },
        ),
        migrations.CreateModel(
            name="FailureSilence",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("fingerprint", models.CharField(max_length=100, verbose_name="fingerprint")),
                ("until", distcron_app.database.instants.InstantField(verbose_name="until")),
                ("reason", models.CharField(max_length=500, verbose_name="reason")),
                ("by", models.CharField(max_length=150, verbose_name="by")),
                (
                    "at",
                    distcron_app.database.instants.InstantField(
                        default=distcron_app.clock.utc_now, verbose_name="at"
                    ),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="silences",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
            ],
            options={
                "verbose_name": "silence",
                "verbose_name_plural": "silences",
                "permissions": [("silence_failure", "Can silence failures")],
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("schedule", "fingerprint"), name="distcron_silence_failure"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="Notification",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "event",
                    models.CharField(
                        choices=distcron_app.models.notifications.Notification.Event.pairs,
                        max_length=10,
                        verbose_name="event",
                    ),
                ),
                ("at", distcron_app.database.instants.InstantField(verbose_name="at")),
                ("recipient", models.CharField(max_length=320, verbose_name="recipient")),
                ("facts", models.JSONField(default=dict, verbose_name="details")),
                (
                    "ended_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="resolved at"
                    ),
                ),
                ("planned_at", distcron_app.database.instants.InstantField(verbose_name="planned")),
                (
                    "due_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="due"),
                ),
                (
                    "token",
                    models.CharField(blank=True, default="", max_length=32, verbose_name="message"),
                ),
                (
                    "tries",
                    models.PositiveSmallIntegerField(default=0, verbose_name="delivery attempts"),
                ),
                (
                    "sent_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="sent"),
                ),
                (
                    "error",
                    models.CharField(blank=True, default="", max_length=500, verbose_name="error"),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="notifications",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
                (
                    "answer",
                    models.CharField(
                        blank=True,
                        db_default="",
                        default="",
                        max_length=500,
                        verbose_name="response",
                    ),
                ),
            ],
            options={
                "verbose_name": "notification",
                "verbose_name_plural": "notifications",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["due_at"], name="distcron_notification_due"),
                    models.Index(
                        condition=models.Q(("ended_at__isnull", True)),
                        fields=["schedule"],
                        name="distcron_notification_open",
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("schedule", "event", "at", "recipient"),
                        name="distcron_notification_once",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="Run",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="runs",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
                ("due_at", distcron_app.database.instants.InstantField(verbose_name="due")),
                ("fencing_token", models.BigIntegerField(default=0, verbose_name="fencing token")),
                ("attempt", models.PositiveIntegerField(default=0, verbose_name="attempt")),
                ("recoveries", models.PositiveIntegerField(default=0, verbose_name="recoveries")),
                ("late", models.BooleanField(default=False, verbose_name="reported late")),
                (
                    "state",
                    models.CharField(
                        choices=distcron_app.models.runs.Run.State.pairs,
                        max_length=10,
                        verbose_name="state",
                    ),
                ),
                (
                    "scheduled_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="scheduled"
                    ),
                ),
                (
                    "finished_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="finished"),
                ),
                (
                    "reason",
                    models.CharField(
                        blank=True,
                        choices=distcron_app.models.runs.Run.Reason.pairs,
                        default="",
                        max_length=20,
                        verbose_name="reason",
                    ),
                ),
                ("schedule_name", models.CharField(max_length=200, verbose_name="schedule name")),
                ("job", models.CharField(max_length=100, verbose_name="job")),
                ("arguments", models.JSONField(default=dict, verbose_name="arguments")),
                (
                    "delivery",
                    models.CharField(
                        choices=distcron_app.models.schedules.Schedule.Delivery.pairs,
                        max_length=20,
                        verbose_name="delivery guarantee",
                    ),
                ),
                (
                    "trigger",
                    models.CharField(
                        choices=distcron_app.models.runs.Run.Trigger.pairs,
                        default="timetable",
                        max_length=10,
                        verbose_name="trigger",
                    ),
                ),
                (
                    "triggered_by",
                    models.CharField(blank=True, max_length=150, verbose_name="triggered by"),
                ),
                ("queue", models.CharField(default="default", max_length=50, verbose_name="queue")),
                ("priority", models.SmallIntegerField(default=0, verbose_name="priority")),
                (
                    "concurrency_key",
                    models.CharField(
                        blank=True, default="", max_length=200, verbose_name="concurrency key"
                    ),
                ),
                (
                    "nominal_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="nominal time"
                    ),
                ),
                ("details", models.JSONField(blank=True, null=True, verbose_name="details")),
                (
                    "owner_token",
                    models.CharField(
                        blank=True, default="", max_length=32, verbose_name="owner token"
                    ),
                ),
                (
                    "claimed_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="claimed"),
                ),
                (
                    "started_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="started"),
                ),
                (
                    "first_started_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="first started"
                    ),
                ),
                (
                    "over_limit_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="timed out at"
                    ),
                ),
                (
                    "cancel_requested_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="cancellation requested"
                    ),
                ),
                (
                    "cancel_cause",
                    models.CharField(
                        blank=True, default="", max_length=200, verbose_name="cancellation reason"
                    ),
                ),
                ("progress_percent", models.FloatField(null=True, verbose_name="progress")),
                (
                    "progress_message",
                    models.CharField(blank=True, max_length=200, verbose_name="progress message"),
                ),
                ("checkpoint", models.JSONField(blank=True, null=True, verbose_name="checkpoint")),
                ("result", models.JSONField(blank=True, null=True, verbose_name="result")),
                (
                    "error",
                    models.CharField(blank=True, default="", max_length=500, verbose_name="error"),
                ),
                (
                    "fingerprint",
                    models.CharField(
                        blank=True, max_length=100, null=True, verbose_name="fingerprint"
                    ),
                ),
                (
                    "backfill",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="runs",
                        to="distcron.backfill",
                        verbose_name="backfill",
                    ),
                ),
                (
                    "parent",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="children",
                        to="distcron.run",
                        verbose_name="parent run",
                    ),
                ),
                (
                    "node",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="runs",
                        to="distcron.node",
                        verbose_name="node",
                    ),
                ),
            ],
            options={
                "verbose_name": "run",
                "verbose_name_plural": "runs",
                "ordering": ["-id"],
                "permissions": [
                    ("view_output", "Can view the output of a run"),
                    ("cancel_run", "Can cancel a run"),
                ],
                "indexes": [
                    models.Index(fields=["schedule", "-id"], name="distcron_run_history"),
                    models.Index(
                        condition=models.Q(("state__in", ["failed", "lost", "cancelled"])),
                        fields=["-id", "state"],
                        name="distcron_run_trouble",
                    ),
                    models.Index(
                        condition=models.Q(("reason", ""), _negated=True),
                        fields=["reason", "-id"],
                        name="distcron_run_reason",
                    ),
                    models.Index(
                        condition=models.Q(("state__in", ["failed", "lost"])),
                        fields=["schedule", "fingerprint", "-id"],
                        name="distcron_run_failure",
                    ),
                    models.Index(fields=["due_at"], name="distcron_run_due"),
                    models.Index(
                        condition=models.Q(("finished_at__isnull", False)),
                        fields=["schedule", "state", "finished_at"],
                        name="distcron_run_ended",
                    ),
                    models.Index(
                        condition=models.Q(("state__in", ["queued", "claimed", "running"])),
                        fields=["schedule", "state"],
                        name="distcron_run_open",
                    ),
                    models.Index(
                        condition=models.Q(("nominal_at__isnull", False)),
                        fields=["schedule", "nominal_at"],
                        name="distcron_run_nominal",
                    ),
                    models.Index(
                        condition=models.Q(
                            ("state__in", ["queued", "claimed", "running"]),
                            models.Q(("concurrency_key", ""), _negated=True),
                        ),
                        fields=["concurrency_key"],
                        name="distcron_run_scope",
                    ),
                    distcron_app.models.indexes.UniqueIndex(
                        condition=models.Q(("backfill__isnull", False)),
                        fields=["backfill", "nominal_at"],
                        name="distcron_run_backfill",
                    ),
                    models.Index(
                        condition=models.Q(("state__in", ["failed", "lost"])),
                        fields=["finished_at"],
                        name="distcron_run_broken",
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("schedule", "scheduled_at"), name="distcron_run_occurrence"
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            (
                                "state__in",
                                [
                                    "queued",
                                    "claimed",
                                    "running",
                                    "succeeded",
                                    "failed",
                                    "cancelled",
                                    "lost",
                                    "skipped",
                                ],
                            )
                        ),
                        name="distcron_run_state",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("state__in", ["claimed", "running"]), _negated=True),
                            models.Q(("owner_token", ""), _negated=True),
                            _connector="OR",
                        ),
                        name="distcron_run_owned",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="ChainStart",
            fields=[
                (
                    "run",
                    models.OneToOneField(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        primary_key=True,
                        related_name="chain_start",
                        serialize=False,
                        to="distcron.run",
                        verbose_name="run",
                    ),
                ),
                ("attempt", models.PositiveIntegerField(verbose_name="attempt")),
                ("parent_key", models.CharField(max_length=100, verbose_name="key")),
                (
                    "state",
                    models.CharField(
                        choices=distcron_app.models.runs.Run.State.pairs,
                        max_length=10,
                        verbose_name="state",
                    ),
                ),
                (
                    "reason",
                    models.CharField(
                        blank=True,
                        choices=distcron_app.models.runs.Run.Reason.pairs,
                        max_length=20,
                        verbose_name="reason",
                    ),
                ),
                (
                    "scheduled_at",
                    distcron_app.database.instants.InstantField(verbose_name="scheduled"),
                ),
                ("result", models.JSONField(blank=True, null=True, verbose_name="result")),
                ("depth", models.PositiveSmallIntegerField(verbose_name="depth")),
                (
                    "parent",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="chain_starts",
                        to="distcron.run",
                        verbose_name="parent run",
                    ),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="+",
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
            ],
            options={
                "verbose_name": "chain start",
                "verbose_name_plural": "chain starts",
                "indexes": [
                    models.Index(fields=["schedule", "scheduled_at"], name="distcron_chainstart_at")
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("parent", "attempt", "schedule"), name="distcron_chainstart_once"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="RunOutput",
            fields=[
                (
                    "run",
                    models.OneToOneField(
                        on_delete=django.db.models.deletion.CASCADE,
                        primary_key=True,
                        related_name="text",
                        serialize=False,
                        to="distcron.run",
                        verbose_name="run",
                    ),
                ),
                ("output", models.TextField(blank=True, verbose_name="output")),
                ("traceback", models.TextField(blank=True, verbose_name="traceback")),
            ],
            options={
                "verbose_name": "run output",
                "verbose_name_plural": "run outputs",
            },
        ),
        migrations.CreateModel(
            name="Attempt",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("number", models.PositiveIntegerField(verbose_name="attempt")),
                ("fencing_token", models.BigIntegerField(verbose_name="fencing token")),
                (
                    "started_at",
                    distcron_app.database.instants.InstantField(null=True, verbose_name="started"),
                ),
                ("ended_at", distcron_app.database.instants.InstantField(verbose_name="ended")),
                (
                    "reason",
                    models.CharField(
                        choices=distcron_app.models.runs.Run.Reason.pairs,
                        max_length=20,
                        verbose_name="reason",
                    ),
                ),
                (
                    "error",
                    models.CharField(blank=True, default="", max_length=500, verbose_name="error"),
                ),
                ("progress_percent", models.FloatField(null=True, verbose_name="progress")),
                (
                    "progress_message",
                    models.CharField(blank=True, max_length=200, verbose_name="progress message"),
                ),
                (
                    "late_state",
                    models.CharField(
                        blank=True,
                        choices=distcron_app.models.runs.Run.State.pairs,
                        default="",
                        max_length=10,
                        verbose_name="late report",
                    ),
                ),
                (
                    "late_at",
                    distcron_app.database.instants.InstantField(
                        null=True, verbose_name="late report at"
                    ),
                ),
                (
                    "run",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="attempts",
                        to="distcron.run",
                        verbose_name="run",
                    ),
                ),
                (
                    "node",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="+",
                        to="distcron.node",
                        verbose_name="node",
                    ),
                ),
            ],
            options={
                "verbose_name": "attempt",
                "verbose_name_plural": "attempts",
                "ordering": ["run", "number"],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("run", "fencing_token"), name="distcron_attempt_token"
                    )
                ],
            },
        ),
        # MariaDB and MySQL cannot change a table inside a transaction.
        migrations.RunPython(index_open_runs, migrations.RunPython.noop, atomic=False),
        migrations.RunPython(tune_schedule_table, migrations.RunPython.noop),
    ]
