"""Summaries of the schedules in the database."""

from distcron_app.models import Schedule


def schedule_keys():
    return set(Schedule.objects.values_list("key", flat=True))


def schedule_states() -> dict[str, str]:
    return dict(Schedule.objects.values_list("key", "state"))
