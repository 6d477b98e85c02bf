"""Read the registered jobs, the nodes, the locks and the health checks."""

from django.http import HttpRequest, HttpResponse

import distcron_app
from distcron_app.clock import utc_now
from distcron_app.jobs import registry
from distcron_app.jobs.commands.command_names import allowed_commands
from distcron_app.models import Run
from distcron_app.queries.cluster.nodes import read_membership, running_tasks
from distcron_app.queries.documents.findings import DIAGNOSIS, serialize_finding
from distcron_app.queries.documents.jobs import JOB
from distcron_app.queries.documents.locks import LOCK_REPORT
from distcron_app.queries.documents.nodes import NODE_LIST, NODE_WARNINGS, serialize_node
from distcron_app.queries.findings import PROBLEM, WARNING
from distcron_app.queries.json_schema import BOOLEAN, COUNT, OBJECT, STRING, array, iso, record
from distcron_app.queries.locks.report import held_locks
from distcron_app.queries.monitoring.health import (
    count_recent_failures,
    ping_locks,
    read_health,
    read_scheduler_health,
)
from distcron_app.views.api.endpoint import Endpoint
from distcron_app.views.api.forms import JobQuery
from distcron_app.views.api.responses import json_response
from distcron_app.views.health import diagnosis


class JobList(Endpoint):
    """The registered jobs, except those that require a permission that the user lacks."""

    permission = "view_schedule"
    operation_id = "list_jobs"
    response_schema = record(jobs=array(JOB), commands=array(STRING))
    form = JobQuery

    def get(self, request: HttpRequest) -> HttpResponse:
        text = self.valid_filters(JobQuery).cleaned_data["q"].lower()
        jobs = [
            JOB.serialize(job)
            for job in registry.all_jobs()
            if text in job.name.lower() and (not job.permission or self.has_perm(job.permission))
        ]
        return json_response("jobs", jobs=jobs, commands=allowed_commands(text))


class NodeList(Endpoint):
    """The registered nodes."""

    permission = "view_node"
    operation_id = "list_nodes"
    response_schema = NODE_LIST

    def get(self, request: HttpRequest) -> HttpResponse:
        members, tasks, nodes = read_membership(), running_tasks(), []
        may_view_runs = self.has_perm("distcron.view_run")
        for node in sorted((*members.live, *members.silent), key=lambda node: node.name):
            is_paused = node.pk in members.paused
            item = serialize_node(node, members.now, is_paused=is_paused, task_count=tasks[node.pk])
            if not may_view_runs:
                item["finishing"] = []
            nodes.append(item)
        return json_response("nodes", nodes=nodes, **NODE_WARNINGS.serialize(members))


class LockList(Endpoint):
    """The held locks, with truncated owner tokens."""

    permission = "view_lock"
    operation_id = "list_locks"
    response_schema = LOCK_REPORT

    def get(self, request: HttpRequest) -> HttpResponse:
        report = held_locks(read_membership().now)
        payload = LOCK_REPORT.serialize(report)
        for item, lock in zip(payload["locks"], report.locks, strict=True):
            # Truncate the token, because the full token would allow renewing and releasing the
            # lock.
            item["owner_token"] = f"{lock.owner_prefix}…" if lock.owner_prefix else None
        return json_response("locks", **payload)


class Health(Endpoint):
    """The health checks of ``schedulerctl status`` and the findings of ``doctor``."""

    permission = "view_dashboard"
    operation_id = "get_health"
    response_schema = record(
        DIAGNOSIS["properties"],
        checks=OBJECT | {"additionalProperties": COUNT},
        scheduler_healthy=BOOLEAN,
    )

    def get(self, request: HttpRequest) -> HttpResponse:
        members, lost = read_membership(), count_recent_failures()[Run.State.LOST]
        health, (ping_ms, _cause) = read_health(members), ping_locks()
        scheduler = read_scheduler_health(health, locks_answer=ping_ms is not None, lost=lost)
        findings = diagnosis.get().value
        problems = sum(finding.level == PROBLEM for finding in findings)
        return json_response(
            "doctor",
            at=iso(utc_now()),
            distcron=distcron_app.__version__,
            healthy=health.is_healthy,
            checks=health.checks,
            scheduler_healthy=scheduler.is_healthy,
            problems=problems,
            warnings=sum(finding.level == WARNING for finding in findings),
            findings=[serialize_finding(finding) for finding in findings],
        )
