"""The schedules that the registered jobs define, as they are written and without validation."""

from distcron_app.jobs import registry
from distcron_app.jobs.definitions import After, Definition, default_key


def all_definitions() -> list[tuple[str, registry.Job, Definition]]:
    """Return (schedule key, job, definition) for each schedule that is defined in code."""
    return [
        (str(definition.columns.get("key") or default_key(job.name)), job, definition)
        for job in registry.all_jobs()
        for definition in job.schedules
    ]


def defined_keys() -> set[str]:
    """Return the keys of all schedules defined in code, including invalid ones."""
    return {key for key, _job, _definition in all_definitions()}


def defined_parents() -> dict[str, After]:
    """Return the parent and outcome of each ``after()`` definition, by its schedule's key."""
    return {key: each.after for key, _job, each in all_definitions() if each.after}
