"""Compare the results of the storm's tasks with what the caller and the tasks have recorded."""

import json
import time
from collections import Counter

from tests.storm.effects import read_effects

# The tasks that a policy allows to start more than once.
REPEATING = ("repeatable", "retried", "write")
# A task that is deferred by more than this must still wait when the storm has ended.
FAR_SECONDS = 86_400
_OPEN = """
    SELECT id FROM distcron_run WHERE job LIKE %s AND state IN ('queued', 'claimed', 'running')
    AND due_at < now() + INTERVAL '1' DAY
"""
_READ_RESULTS = """
    import json
    from django.tasks import default_task_backend
    from django.tasks.exceptions import TaskResultDoesNotExist

    results = {}
    for result_id in open("result-ids").read().split():
        try:
            result = default_task_backend.get_result(result_id)
        except TaskResultDoesNotExist:
            continue
        value = result.return_value if result.status == "SUCCESSFUL" else None
        results[result_id] = {"status": result.status, "value": value, "errors": len(result.errors)}
    print(json.dumps(results))
"""


def finish_tasks(fleet):
    """Stop the caller, and wait for every task but those that are deferred for weeks."""
    host = fleet.host
    host.write("stop-enqueuing", "")
    fleet.wait_for(lambda: read_effects(host, "caller_stopped"), "the caller to stop")
    fleet.wait_for(lambda: not host.query(_OPEN, ["task:%"]), "the last tasks")


def read_results(host, ids):
    host.write("result-ids", "\n".join(ids))
    return json.loads(host.shell(_READ_RESULTS))


def read_calls(host):
    """Return each call of ``enqueue()`` by its number, with its result and whether it committed."""
    calls = {each["number"]: each for each in read_effects(host, "task_enqueued")}
    results = read_results(host, [call["id"] for call in calls.values()])
    committed = {each["number"] for each in read_effects(host, "task_committed")}
    # A caller that was killed or cut off during its commit could not record the outcome.
    committed |= set(_groups(host, "enqueued"))
    for number, call in calls.items():
        call.update(results.get(call["id"], {"status": None}), has_committed=number in committed)
    return calls


def find_task_violations(host, calls):
    begins = read_effects(host, "task_begin")
    attempts = Counter((each["number"], each["attempt"]) for each in begins)
    starts = Counter(each["number"] for each in begins)
    ends = {each["number"] for each in read_effects(host, "task_end")}
    committed = {number for number, call in calls.items() if call["has_committed"]}
    succeeded = {number for number, call in calls.items() if call["status"] == "SUCCESSFUL"}
    written = Counter(_groups(host, "written"))
    expected = Counter(number for number in succeeded if calls[number]["task"] == "write")
    return {
        "tasks_doubled": [each for each, count in attempts.items() if count > 1]
        + [n for n, count in starts.items() if count > 1 and calls[n]["task"] not in REPEATING]
        + list(written - expected),
        "tasks_early": [e for e in begins if e["time"] < (calls[e["number"]]["run_after"] or 0)],
        "tasks_despite_rollback": [
            call
            for n, call in calls.items()
            if n not in committed and (starts[n] or call["status"])
        ],
        "tasks_lost": [calls[n] for n in committed if not _is_accounted_for(calls[n])],
        "tasks_without_effect": sorted(succeeded - ends) + list(expected - written),
    }


def count_calls(calls):
    """Count the calls by their fate."""
    return Counter(call["status"] or "rolled back" for call in calls.values())


def _is_accounted_for(call):
    if (call["run_after"] or 0) > time.time() + FAR_SECONDS:
        return call["status"] == "READY"
    if call["status"] == "SUCCESSFUL":
        return call["value"] == call["number"]
    return call["status"] == "FAILED" and call["errors"] > 0


def _groups(host, word):
    names = [row["name"].split() for row in host.query("SELECT name FROM auth_group")]
    return [int(name[1]) for name in names if name[0] == word]
