"""The tasks of the recorded calls. Their paths are part of the recorded data."""

import os
import threading

from django.tasks import default_task_backend, task

from distcron_app.models import Run


@task
def echo(case, *args, **kwargs):
    return [args, kwargs]


@task
def paused(case):
    return case


@task
def limited(case, customer):
    return customer


@task
def fail(case):
    raise ValueError("The card was declined")


@task(takes_context=True)
def flaky(context, case):
    if context.attempt == 1:
        raise ConnectionError("The gateway is down")
    return context.attempt


@task
def interrupted(case):
    wait_for_the_kill()


@task(takes_context=True)
def resume(context, case):
    wait_for_the_kill()
    return context.attempt


@task(takes_context=True)
def unique(context, case):
    if case == "merged-failed":
        raise ValueError("The index is read-only")
    if case == "merged-running":
        wait_for_the_kill()
    return context.attempt


def wait_for_the_kill():
    if "COMPATIBILITY_RECORD" in os.environ:
        threading.Event().wait(600)


def read_results():
    """Return what ``get_result()`` says of each stored call, by the call's first argument.

    Further calls with that argument have "+" appended, once for each earlier one.
    """
    results = {}
    for run in Run.objects.filter(trigger="task").order_by("pk"):
        result = default_task_backend.get_result(run.arguments["distcron:call"]["id"])
        task = result.task
        times = (result.enqueued_at, result.started_at, result.finished_at)
        case = result.args[0]
        while case in results:
            case += "+"
        results[case] = {
            "id": result.id,
            "status": str(result.status),
            "task": [task.module_path, task.queue_name, task.priority, str(task.run_after)],
            "args": result.args,
            "kwargs": result.kwargs,
            "times": [str(at) for at in times],
            "workers": result.worker_ids,
            "errors": [[each.exception_class_path, each.traceback] for each in result.errors],
            "value": result.return_value if result.status == "SUCCESSFUL" else None,
        }
    return results
