"""Groups of a schedule's fields, by what they affect and who writes them."""

from distcron_app.models.policies import POLICY_FIELDS

# The inputs of timetable_of().
TIMETABLE_FIELDS = (
    "kind",
    "cron",
    "timezone",
    "interval_seconds",
    "interval_anchor",
    "run_at",
    "calendar_every",
    "calendar_unit",
    "calendar_date",
    "calendar_time",
    "gap",
    "fold",
)
# A change to any of these fields recomputes the next run.
PLANNING_FIELDS = frozenset(
    {
        *TIMETABLE_FIELDS,
        "starts_at",
        "ends_at",
        "max_runs",
        "calendar_id",
        "calendar_action",
        "state",
    }
)
# The fields that the form or a definition in code sets.
DEFINED_FIELDS = (
    "key",
    "name",
    "job",
    "arguments",
    *TIMETABLE_FIELDS,
    "starts_at",
    "ends_at",
    "max_runs",
    "calendar",
    "calendar_action",
    "spread_seconds",
    "spread_by",
    "spread_key",
    "delivery",
    *POLICY_FIELDS,
    "notes",
    "owner",
    "tags",
    "runbook_url",
    "environments",
)
# The options whose stored value a PUT keeps if it omits them, because the client may not know them.
KEPT_IF_OMITTED = ("fail_on_logged_error",)
# The fields that are editable in the admin even if the schedule is defined in code.
OVERRIDABLE_FIELDS = ("arguments", "notes")
EDITABLE_FIELDS = (
    *DEFINED_FIELDS,
    "defined_in",
    "left_code_at",
    "overridden",
    "state",
    "state_reason",
    "state_by",
    "state_at",
    "paused_until",
)
# The fields that ``Schedule.is_paused_at()`` reads.
PAUSE_FIELDS = ("state", "state_at", "paused_until", "left_code_at")
# The fields that are written when the next run is computed.
PLAN_FIELDS = frozenset(
    {
        "next_run_at",
        "planned_from",
        "planned_zones",
        "cron_canonical",
        "state",
        "state_reason",
        "paused_until",
    }
)
# The fields that the scheduler maintains. Their values on an instance that an application has
# loaded are usually out of date.
SCHEDULER_FIELDS = (PLAN_FIELDS - set(EDITABLE_FIELDS)) | {
    "runs_planned",
    "fencing_token",
    "version",
}

# The fields that the dashboard searches. Arguments are left out, because they can hold secrets.
SEARCHED_FIELDS = ("name", "key", "job", "tags", "owner", "notes")
