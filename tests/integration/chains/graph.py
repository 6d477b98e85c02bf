"""Build and read a small chain graph. A link is written "parent>follower"."""

from distcron_app.models import ChainLink, Schedule
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

JOB = "project.demo.heartbeat"


def entry(key, hour=None, **lists):
    """Return a schedule of an import file. ``starts`` and ``after`` take lists of keys."""
    timing = {"kind": "manual"} if hour is None else {"cron": f"0 {hour} * * *"}
    return {"key": key, "job": JOB, **timing, **{name: on_success(*lists[name]) for name in lists}}


def on_success(*keys):
    return [{"event": "succeeded", "key": key} for key in keys]


def make_manual(key, **values):
    return make_schedule(key, kind="manual", cron="", **values)


def link(parent, follower):
    rows = Schedule.objects.in_bulk(field_name="key")
    ChainLink.objects.create(schedule=rows[parent], follower=rows[follower])


def links():
    return {
        ">".join(row) for row in ChainLink.objects.values_list("schedule__key", "follower__key")
    }


def link_outcomes(answer):
    """Return the outcome of each link that a JSON report names."""
    changes = (each for row in answer.data["schedules"] for each in row.get("links", ()))
    return {f"{each['parent']}>{each['follower']}": each["outcome"] for each in changes}


def lost_parents():
    """Return the lost parent of each schedule that the list reports."""
    rows = ctl("list", "--json").data["schedules"]
    return {row["key"]: row["lost_parent"] for row in rows if row.get("lost_parent")}
