"""The health checks for jobs that a restart of their node would interrupt, or has interrupted."""

from __future__ import annotations

from collections.abc import Sequence

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.formatting import format_duration
from distcron_app.jobs import registry
from distcron_app.models import Node, Schedule
from distcron_app.queries.cluster.versions import shorten_names
from distcron_app.queries.findings import WARNING, Finding
from distcron_app.queries.history.durations import with_longest_recent


def check_long_jobs(config: Config, alive: Sequence[Node]) -> list[Finding]:
    """Warn about jobs whose recent runs took longer than a node's drain period.

    Nodes with ``--hot-restart`` are left out.
    """
    periods = {
        node: node.drain_seconds
        for node in alive
        if node.is_here and node.takes_runs and not node.parent_id
        if node.drain_seconds is not None
    }
    # Skip the check if cron or a platform starts the nodes periodically, because a deploy does not
    # restart those.
    if not periods or config.trigger_interval_seconds:
        return []
    tasks = [job.name for job in registry.all_jobs() if job.django_task]
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    on_nodes = active.exclude(queue__in=config.celery_queues).exclude(job__in=tasks)
    rows = with_longest_recent(on_nodes).values_list("longest", "key", "job", "queue")
    jobs: list[str] = []
    labels: set[str] = set()
    for seconds, key, job, queue in sorted(rows, reverse=True):
        if short := [n for n in periods if periods[n] < seconds and n.may_run(job, queue)]:
            jobs.append(f"{key} ({format_duration(seconds)})")
            labels.update(f"{node.name} ({format_duration(periods[node])})" for node in short)
    params = {"jobs": shorten_names(jobs), "nodes": shorten_names(sorted(labels))}
    finding = Finding(
        code="stopping.long_jobs",
        level=WARNING,
        text=_("recent runs of %(jobs)s took longer than the drain period of %(nodes)s") % params,
        consequence=_("A deploy can stop these jobs before they have finished."),
        fix=_(
            "Start the nodes with --hot-restart and deploy with schedulerctl restart, or increase "
            "the drain period (DRAIN_SECONDS) and the service's stop timeout."
        ),
        is_advice=True,
    )
    return [finding] if jobs else []


def check_killed_drains() -> list[Finding]:
    """Warn about nodes that were killed while draining. Their rows are kept for a day."""
    killed = Node.objects.killed_while_draining().here().order_by("name")
    names = list(killed.values_list("name", flat=True).distinct())
    finding = Finding(
        code="stopping.killed",
        level=WARNING,
        subject=shorten_names(names),
        text=_("killed while draining"),
        consequence=_("Its running jobs were interrupted."),
        fix=_("Increase the stop timeout of the container or service, or lower --drain-seconds."),
        is_advice=True,
    )
    return [finding] if names else []
