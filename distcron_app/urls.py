"""Dashboard, API and probe URLs. Include them under any prefix."""

from django.urls import register_converter
from django.urls.converters import IntConverter

from distcron_app.views.converters import ScheduleKey, UnknownPath
from distcron_app.views.routing import route

app_name = "distcron"


class RowId(IntConverter):
    """An id that fits a 64-bit column. Longer numbers give a 404."""

    regex = "[0-9]{1,18}"


register_converter(RowId, "distcron_id")
register_converter(ScheduleKey, "distcron_key")
register_converter(UnknownPath, "distcron_unknown")

urlpatterns = [
    route("", "overview.OverviewPage", name="overview"),
    route("schedules/", "schedules.SchedulesPage", name="schedules"),
    route("schedules/chosen/run/", "actions.schedules.RunSchedules", name="run_chosen"),
    route("schedules/chosen/pause/", "actions.schedules.PauseSchedules", name="pause_chosen"),
    route("schedules/chosen/resume/", "actions.schedules.ResumeSchedules", name="resume_chosen"),
    route("schedules/<distcron_id:schedule_id>/", "schedules.SchedulePage", name="schedule"),
    route(
        "schedules/<distcron_id:schedule_id>/run/", "actions.schedules.RunSchedules", name="run_now"
    ),
    route(
        "schedules/<distcron_id:schedule_id>/pause/",
        "actions.schedules.PauseSchedules",
        name="pause",
    ),
    route(
        "schedules/<distcron_id:schedule_id>/resume/",
        "actions.schedules.ResumeSchedules",
        name="resume",
    ),
    route(
        "schedules/<distcron_id:schedule_id>/delete/",
        "actions.schedules.DeleteSchedule",
        name="delete_schedule",
    ),
    route(
        "schedules/<distcron_id:schedule_id>/changes/<distcron_id:entry_id>/revert/",
        "actions.reverts.RevertChange",
        name="revert",
    ),
    route("schedules/<distcron_id:schedule_id>/explain/", "explain.ExplainPage", name="explain"),
    route(
        "schedules/<distcron_id:schedule_id>/backfill/",
        "actions.backfills.BackfillSchedule",
        name="backfill_schedule",
    ),
    route(
        "schedules/<distcron_id:schedule_id>/backfills/",
        "backfills.BackfillsPage",
        name="backfills",
    ),
    route("backfills/<distcron_id:backfill_id>/", "backfills.BackfillPage", name="backfill"),
    route(
        "backfills/<distcron_id:backfill_id>/cancel/",
        "actions.backfills.CancelBackfill",
        name="cancel_backfill",
    ),
    route("explain/", "explain.ExplainPage", name="explain"),
    route("tasks/", "tasks.TasksPage", name="tasks"),
    route("runs/", "runs.RunsPage", name="runs"),
    route("runs/export.csv", "exports.RunsAsCsv", name="runs_csv"),
    route("runs/export.json", "exports.RunsAsJson", name="runs_json"),
    route("runs/matching/retry/", "actions.runs.RetryMatchingRuns", name="retry_matching"),
    route("runs/matching/cancel/", "actions.runs.CancelMatchingRuns", name="cancel_matching"),
    route("runs/<distcron_id:run_id>/", "runs.RunPage", name="run"),
    route("runs/<distcron_id:run_id>/cancel/", "actions.runs.CancelRun", name="cancel_run"),
    route("runs/<distcron_id:run_id>/force-stop/", "actions.runs.ForceStop", name="force_stop"),
    route("runs/<distcron_id:run_id>/again/", "actions.runs.RetryRun", name="run_again"),
    route("runs/<distcron_id:run_id>/log/", "run_log.RunLog", name="run_log"),
    route("runs/<distcron_id:run_id>/output.txt", "runs.RunOutputFile", name="run_output"),
    route("queue/", "queue.QueuePage", name="queue"),
    route("failures/", "failures.FailuresPage", name="failures"),
    route("failures/retry/", "actions.failures.RetryJobFailures", name="retry_job_failures"),
    route("failures/silence/", "actions.failures.SilenceJobFailures", name="silence_job_failures"),
    route("failures/end-silence/", "actions.failures.EndJobSilence", name="end_job_silence"),
    route(
        "schedules/<distcron_id:schedule_id>/failures/again/",
        "actions.failures.RetryJobFailures",
        name="run_failures_again",
    ),
    route(
        "schedules/<distcron_id:schedule_id>/failures/silence/",
        "actions.failures.SilenceGroup",
        name="silence_failures",
    ),
    route(
        "schedules/<distcron_id:schedule_id>/failures/end-silence/",
        "actions.failures.EndSilence",
        name="end_silence",
    ),
    route("timeline/", "charts.TimelinePage", name="timeline"),
    route("calendar/", "charts.HeatmapPage", name="calendar"),
    route("forecast/", "forecast.ForecastPage", name="forecast"),
    route("forecast/<distcron_id:second>/spread/", "actions.jitter.AddJitter", name="spread"),
    route("nodes/", "nodes.NodesPage", name="nodes"),
    route("nodes/<uuid:node_id>/drain/", "actions.nodes.DrainNode", name="drain_node"),
    route("nodes/<uuid:node_id>/pause/", "actions.nodes.PauseNode", name="pause_node"),
    route(
        "nodes/pauses/<distcron_id:pause_id>/resume/",
        "actions.nodes.ResumeNode",
        name="resume_node",
    ),
    route("maintenance/begin/", "actions.nodes.BeginMaintenance", name="begin_maintenance"),
    route("maintenance/end/", "actions.nodes.EndMaintenance", name="end_maintenance"),
    route("locks/", "locks.LocksPage", name="locks"),
    route("locks/release/", "actions.locks.ReleaseLock", name="release_lock"),
    route("health/", "health.HealthPage", name="health"),
    route("latency/", "latency.LatencyPage", name="latency"),
    route("notifications/", "notifications.NotificationsPage", name="notifications"),
    route("notifications/test/", "actions.alerts.SendTestAlert", name="test_alert"),
    route("audit/", "audit.AuditPage", name="audit"),
    route("display/", "display.set_display", name="display"),
    # The OpenAPI document lists the endpoints in this order.
    route("api/schedules", "api.schedules.ScheduleList", name="api_schedules"),
    route("api/schedules/<distcron_key:key>", "api.schedules.ScheduleDetail", name="api_schedule"),
    route("api/schedules/<distcron_key:key>/run", "api.runs.RunSchedule", name="api_run_schedule"),
    route("api/schedules/<distcron_key:key>/pause", "api.pauses.PauseSchedule", name="api_pause"),
    route(
        "api/schedules/<distcron_key:key>/resume", "api.pauses.ResumeSchedule", name="api_resume"
    ),
    route(
        "api/schedules/<distcron_key:key>/backfill",
        "api.backfills.BackfillSchedule",
        name="api_backfill_schedule",
    ),
    route("api/runs/<distcron_id:run_id>/retry", "api.runs.RetryRun", name="api_retry"),
    route("api/runs/<distcron_id:run_id>/cancel", "api.runs.CancelRun", name="api_cancel"),
    route("api/runs/<distcron_id:run_id>/force-stop", "api.runs.ForceStop", name="api_force_stop"),
    route(
        "api/nodes/<distcron_key:name>/pause", "api.node_pauses.PauseNode", name="api_pause_node"
    ),
    route(
        "api/nodes/<distcron_key:name>/resume", "api.node_pauses.ResumeNode", name="api_resume_node"
    ),
    route("api/failures/silence", "api.failures.SilenceFailures", name="api_silence"),
    route("api/failures/end-silence", "api.failures.EndFailureSilence", name="api_end_silence"),
    route(
        "api/backfills/<distcron_id:backfill_id>/cancel",
        "api.backfills.CancelBackfill",
        name="api_cancel_backfill",
    ),
    route("api/bulk/retry", "api.bulk.RetryRuns", name="api_bulk_retry"),
    route("api/bulk/cancel", "api.bulk.CancelRuns", name="api_bulk_cancel"),
    route("api/bulk/pause", "api.bulk.PauseSchedules", name="api_bulk_pause"),
    route("api/bulk/resume", "api.bulk.ResumeSchedules", name="api_bulk_resume"),
    route("api/runs", "api.runs.RunList", name="api_runs"),
    route("api/runs/<distcron_id:run_id>", "api.runs.RunDetail", name="api_run"),
    route("api/runs/<distcron_id:run_id>/output", "api.runs.Output", name="api_output"),
    route(
        "api/backfills/<distcron_id:backfill_id>",
        "api.backfills.BackfillDetail",
        name="api_backfill",
    ),
    route("api/failures", "api.failures.FailureList", name="api_failures"),
    route("api/jobs", "api.cluster.JobList", name="api_jobs"),
    route("api/nodes", "api.cluster.NodeList", name="api_nodes"),
    route("api/locks", "api.cluster.LockList", name="api_locks"),
    route("api/health", "api.cluster.Health", name="api_health"),
    route("api/openapi.json", "api.openapi.OpenApiDocument", name="api_openapi"),
    route("api/<distcron_unknown:rest>", "api.fallback.UnknownEndpoint", name="api_unknown"),
    route("badge/<distcron_key:key>.svg", "badge.show_badge", name="badge"),
    route("feed/<distcron_key:key>.ics", "badge.show_feed", name="feed"),
    route("live", "probes.live", name="live"),
    route("ready", "probes.ready", name="ready"),
    route("metrics", "metrics.metrics", name="metrics"),
]
