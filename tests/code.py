"""Temporary jobs with schedules defined in code."""

import dataclasses

import pytest

from distcron_app import job
from distcron_app.jobs import registry
from distcron_app.jobs.definitions import Definition

__all__ = ["Code"]


def _close_books(batch: int = 100, day: str = "") -> None:
    """Close the books."""


class Code:
    """Simulates a project's code. The real jobs have no schedules while it is active."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        jobs = {
            name: dataclasses.replace(each, schedules=()) for name, each in registry._jobs.items()
        }
        monkeypatch.setattr(registry, "_jobs", jobs)

    def define(
        self,
        *definitions: Definition,
        name: str = "shop.close_books",
        at: str = "shop.jobs:42",
        permission: str | None = None,
    ) -> None:
        """Register a job with these schedules, replacing its previous ones."""
        self.drop(name)
        job(name=name, schedule=definitions, permission=permission)(_close_books)
        registry._jobs[name] = dataclasses.replace(registry.get(name), source=at)

    def drop(self, name: str = "shop.close_books") -> None:
        """Delete the job from the code, with its schedules."""
        registry._jobs.pop(name, None)
