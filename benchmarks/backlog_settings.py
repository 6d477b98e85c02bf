"""The settings of the ``task_backlogs`` benchmark."""

from benchmarks.settings import *  # noqa: F403

TASKS = {
    "default": {
        "BACKEND": "distcron_app.task_backend.Backend",
        "OPTIONS": {
            "MODULES": ["benchmarks.backlog_tasks"],
            "POLICIES": {"benchmarks.backlog_tasks.sync": {"concurrency_key": "c-{customer}"}},
        },
    }
}
