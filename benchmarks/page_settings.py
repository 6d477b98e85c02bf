"""The settings of the ``pages`` benchmark once it has added tasks."""

from benchmarks.settings import *  # noqa: F403

TASKS = {
    "default": {
        "BACKEND": "distcron_app.task_backend.Backend",
        "OPTIONS": {"MODULES": ["benchmarks.page_tasks"]},
    }
}
