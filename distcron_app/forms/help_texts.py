"""Help texts of the schedule form that add to or replace the model's."""

from django.utils.functional import Promise
from django.utils.translation import gettext_lazy as _

from distcron_app.models import Schedule

MISSING_JOB_HELP = _(
    "To list a management command, add its name to MANAGEMENT_COMMANDS in the DISTCRON setting. "
    "To list a function, decorate it with @job in an app’s jobs.py. "
    "Then restart the site and the scheduler."
)
# Shorter replacements for the model's help texts, for the fields outside "Advanced".
SHORT_HELP = {
    "key": _("Identifier for the CLI and API."),
    "max_attempts": _("Enter 2 or more to retry after an error."),
    "run_timeout_seconds": _("The job is asked to stop after this time, and is then killed."),
    "alert_after": _("Counts consecutive failed or lost runs, without retries and manual runs."),
    "fail_on_logged_error": _("For jobs that catch and log their exceptions."),
}

# The help texts of individual choices, by field name and value.
CHOICE_HELP: dict[str, dict[str, str | Promise]] = {
    "overlap": {
        "": _("The new run is skipped behind the previous scheduled run, and otherwise waits."),
        Schedule.Overlap.SKIP: _("Like the default, but a one-off is skipped instead of waiting."),
        Schedule.Overlap.QUEUE_ONE: _(
            "One run waits for the active run to end. Further runs are skipped."
        ),
        Schedule.Overlap.QUEUE_ALL: _(
            "Runs wait in order, up to the queue limit. Further runs are skipped."
        ),
        Schedule.Overlap.REPLACE: _(
            "The active run is cancelled, possibly partway through, and then the new one starts."
        ),
        Schedule.Overlap.ALLOW: _(
            "Use this only if several runs can safely work on the same data."
        ),
    },
    "delivery": {
        Schedule.Delivery.AT_MOST_ONCE: _(
            "For jobs that must not run twice, such as payments. After a crash the run is "
            "marked as lost, and you decide whether to retry."
        ),
        Schedule.Delivery.AT_LEAST_ONCE: _(
            "For idempotent jobs. After a crash the run restarts, so some work may be done twice."
        ),
        Schedule.Delivery.TRANSACTIONAL: _(
            "After a crash, the job's writes to this database are rolled back and the run "
            "restarts. Emails and external calls may repeat."
        ),
    },
    "misfire": {
        Schedule.Misfire.RUN_LATEST: _(
            "One run replaces all missed runs, if the latest is within the catch-up window."
        ),
        Schedule.Misfire.RUN_ALL: _(
            "For jobs that must cover every scheduled time, such as daily reports. "
            "Also set the catch-up window: by default it reaches back only one period."
        ),
        Schedule.Misfire.SKIP: _("For jobs that are only useful on time, such as reminders."),
    },
    "lock_level": {
        "standard": _("Suitable for most jobs. The database allows one run per scheduled time."),
        "quorum": _("For jobs that must not overlap, even if a node freezes."),
        "critical": _(
            "For payments and similar jobs. Runs cannot overlap while the database holds the lock."
        ),
    },
}
