"""Install the test hooks selected by environment variables when a node starts."""

import dataclasses
import os

from django.apps import AppConfig


class SystemConfig(AppConfig):
    name = "tests.system.app"
    label = "system"

    def ready(self) -> None:
        from distcron_app.jobs import registry
        from tests.system.app import (  # noqa: F401
            failpoints,
            guard_removal,
            harmful_jobs,
            loop_jobs,
            observer,
            slow_start,
            stubborn_jobs,
        )

        # The demo's schedule is never synced here, and would be reported as a stall.
        for name, job in registry._jobs.items():
            if name.startswith("project.demo."):
                registry._jobs[name] = dataclasses.replace(job, schedules=())
        slow_start.install()
        failpoints.install()
        observer.install()
        guard_removal.install()
        if os.environ.get("LOOP_JOBS"):
            loop_jobs.register()
