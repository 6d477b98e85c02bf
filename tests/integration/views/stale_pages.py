"""Confirmation pages whose subject changes before the user confirms.

Each case returns a ``Case``. The quick tests post its form, and the browser tests click it.
"""

import html
import re
from collections.abc import Callable
from datetime import timedelta
from typing import NamedTuple

from django.db.models import F
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.locks.levels import get_backend
from distcron_app.models import AuditEntry, FailureKey, Node, Run, Schedule
from distcron_app.operations import maintenance, nodes, pauses, silences
from tests.factories import make_node, make_past_run, make_run, make_schedule
from tests.integration.lock_rows import hold

OTHER = {"actor": "budi", "via": "cli", "reason": "Another incident"}
_PERIOD = {"first_at_date": "2026-06-01", "last_at_date": "2026-06-02"}


class Case(NamedTuple):
    url: str
    change: Callable[[], object]
    verb: str
    fields: dict[str, str] = {}

    def count(self):
        """Return how many times the signed-in user has performed the action."""
        return AuditEntry.objects.filter(verb=self.verb, user__isnull=False).count()


def url(name, *args, query=""):
    return reverse(f"distcron:{name}", args=args) + query


def form_of(page, **typed):
    """Return what a browser would post from a confirmation page, with a reason."""
    found = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page.text)
    found += re.findall(r'<button [^>]*name="(expected|agreed)" value="([^"]*)"', page.text)
    return {name: html.unescape(value) for name, value in found} | {"reason": "Test"} | typed


def edit():
    Schedule.objects.update(arguments={}, cron="11 11 * * *", version=F("version") + 1)


def in_hours(count):
    return database_now() + timedelta(hours=count)


def run_now(namespace):
    return Case(url("run_now", make_schedule().pk), edit, "run_now")


def pause(namespace):
    return Case(url("pause", make_schedule().pk), edit, "pause")


def pause_selection(namespace):
    make_schedule(tags="billing")
    return Case(url("pause_chosen", query="?all=1&tag=billing"), edit, "pause")


def resume(namespace):
    schedule = make_schedule()
    pauses.pause([schedule], **OTHER | {"reason": "A deploy"})

    def pause_again():
        pauses.resume([schedule], **OTHER)
        pauses.pause([schedule], **OTHER)

    return Case(url("resume", schedule.pk), pause_again, "resume")


def resume_selection(namespace):
    return resume(namespace)._replace(url=url("resume_chosen", query="?all=1&state=paused"))


def delete(namespace):
    return Case(url("delete_schedule", make_schedule().pk), edit, "delete")


def cancel_run(namespace):
    run, node = make_run(state="queued"), make_node()
    started = {"state": "running", "attempt": 1, "owner_token": "a" * 32, "node": node}
    return Case(
        url("cancel_run", run.pk),
        lambda: Run.objects.update(**started, started_at=database_now()),
        "cancel",
    )


def retry_run(namespace):
    run = make_past_run(make_schedule(), "failed")
    return Case(url("run_again", run.pk), lambda: Run.objects.update(attempt=2), "run_again")


def release_lock(namespace):
    schedule, node = make_schedule("close"), make_node("web-2")
    first = make_past_run(schedule, "running", node=node, fencing_token=1)
    name = f"schedule:{schedule.pk}"
    hold(name, "a" * 32, holder="web-2", namespace=namespace)

    def start_next_run():
        Run.objects.filter(pk=first.pk).update(state="succeeded", finished_at=database_now())
        make_run(schedule, "running", node=node, fencing_token=2, started_at=database_now())
        get_backend().force_release(name)
        hold(name, "b" * 32, holder="web-2", namespace=namespace)

    address = url("release_lock", query=f"?name={name}&level=standard")
    return Case(address, start_next_run, "release_lock", {"lock": "close"})


def drain_node(namespace):
    make_schedule()
    node, other, _reports = make_node("web-1"), make_node("web-2"), make_node(queues="reports")
    stop_other = Node.objects.filter(pk=other.pk).delete
    return Case(url("drain_node", node.pk), stop_other, "drain_node")


def pause_node(namespace):
    case = drain_node(namespace)
    return case._replace(url=case.url.replace("drain", "pause"), verb="pause_node")


def force_stop(namespace):
    asked = {"cancel_requested_at": in_hours(-1), "cancel_cause": "by ratna: Stuck"}
    run = make_past_run(make_schedule(), "running", node=make_node(), **asked)
    return Case(url("force_stop", run.pk), lambda: Run.objects.update(attempt=2), "force_stop")


def resume_node(namespace):
    node = make_node("web-1")
    nodes.pause_node(node, **OTHER | {"reason": "A new kernel"})
    pause_id = AuditEntry.objects.get(verb="pause_node").object_id
    return Case(
        url("resume_node", pause_id),
        lambda: nodes.pause_node(node, until=in_hours(1), **OTHER),
        "resume_node",
    )


def end_maintenance(namespace):
    maintenance.begin_maintenance(**OTHER | {"reason": "A migration"})
    return Case(
        url("end_maintenance"),
        lambda: maintenance.begin_maintenance(until=in_hours(1), **OTHER),
        "maintenance_off",
    )


def end_silence(namespace):
    schedule = make_schedule()
    silences.silence_failure(schedule, "KeyError", until=in_hours(1), **OTHER)
    return Case(
        url("end_silence", schedule.pk, query="?failure=KeyError"),
        lambda: silences.silence_failure(schedule, "KeyError", until=in_hours(9), **OTHER),
        "end_silence",
    )


def silence(namespace):
    case = end_silence(namespace)
    address = case.url.replace("end-silence", "silence")
    return case._replace(url=address, verb="silence", fields={"until_date": "2090-01-01"})


def silence_job(namespace):
    error = FailureKey(job=make_schedule().job, target="", fingerprint="KeyError")
    return Case(
        url("silence_job_failures", query=f"?job={error.job}&failure=KeyError"),
        lambda: silences.silence_job_error(error, until=in_hours(9), **OTHER),
        "silence",
        {"until_date": "2090-01-01"},
    )


def end_job_silence(namespace):
    case = silence_job(namespace)
    case.change()
    return Case(case.url.replace("/silence/", "/end-silence/"), case.change, "end_silence")


def replace_maintenance(namespace):
    case = end_maintenance(namespace)
    return Case(url("begin_maintenance"), case.change, "maintenance_on", {"force": "on"})


def revert(namespace):
    schedule = make_schedule(cron="5 5 * * *")
    cron = {"before": {"cron": "4 4 * * *"}, "after": {"cron": "5 5 * * *"}}
    entry = audit.record(verb="change", target=schedule, **OTHER | cron)
    return Case(url("revert", schedule.pk, entry.pk), edit, "change")


def add_jitter(namespace):
    at_noon = {"cron": f"0 {in_hours(12).hour} * * *", "timezone": "UTC"}
    shown = make_schedule(**at_noon)

    def replace_schedule():
        Schedule.objects.filter(pk=shown.pk).update(spread_seconds=30)
        make_schedule(**at_noon)

    address = url("spread", int(shown.next_run_at.timestamp()))
    return Case(address, replace_schedule, "change", {"seconds": "60"})


def in_admin(name, verb, **fields):
    address = f"/admin/distcron/schedule/act/{name}/?ids={make_schedule().pk}"
    return Case(address, edit, verb, fields)


def delete_in_admin(namespace):
    return in_admin("delete", "delete")


def pause_in_admin(namespace):
    return in_admin("pause", "pause")


def run_in_admin(namespace):
    return in_admin("run", "run_now")


def duplicate_in_admin(namespace):
    return in_admin("duplicate", "add")


def backfill(namespace):
    return Case(url("backfill_schedule", make_schedule().pk), edit, "backfill", _PERIOD)


def backfill_in_admin(namespace):
    return in_admin("backfill", "backfill", **_PERIOD)


def change_zone_in_admin(namespace):
    return in_admin("zone", "change", timezone="Asia/Makassar")


# These show a preview after their form, and the subject changes during the preview.
PREVIEW_CASES = (backfill, backfill_in_admin, change_zone_in_admin)
CASES = (
    *(run_now, pause, pause_selection, resume, delete, delete_in_admin, pause_in_admin),
    *(cancel_run, retry_run, release_lock, drain_node, resume_node, end_maintenance, end_silence),
    *(resume_selection, pause_node, force_stop, silence, silence_job, end_job_silence),
    *(replace_maintenance, revert, add_jitter, run_in_admin, duplicate_in_admin),
)
