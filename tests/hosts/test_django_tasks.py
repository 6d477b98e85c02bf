"""Django tasks, scheduled in code and in the admin, on a real database-backed worker."""

from tests.docs import example
from tests.hosts.environments import Environment
from tests.hosts.web import Browser, create_admin, serve

PAGE = "docs/how-to/django-tasks.md"
TASKS_DB = Environment("tasks-db", ("django-tasks-db",), ("postgres", "server"))
SETTINGS = """
INSTALLED_APPS += ["django_tasks_db"]
TASKS = {
    "default": {"BACKEND": "django_tasks_db.DatabaseBackend"},
    "now": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
    "dummy": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
}
DISTCRON |= {"PROCESSES": 1, "THREADS": 1}
"""
UNCHANGED = """
@task(takes_context=True)
def charge(context, amount: int):
    raise ValueError(f"declined {amount} in attempt {context.attempt}")

@task(backend="now")
async def immediate():
    return 5

@task(backend="dummy")
def dummy():
    pass
"""


def test_outcomes_arrive_after_a_restart(make_host):
    files = {"shop/tasks.py": example(PAGE, "shop/tasks.py, with a schedule") + UNCHANGED}
    settings = SETTINGS + example(PAGE, "settings.py, for scheduled tasks")
    host = make_host(TASKS_DB, database="postgresql", settings=settings, files=files)
    create_admin(host)
    browser = Browser(serve(host))
    browser.log_in()
    assert 'value="shop.tasks.charge"' in browser.get("admin/distcron/schedule/add/")
    browser.add_schedule("charge", "shop.tasks.charge", 86_400, arguments='{"amount": 3}')
    for key in ("charge", "shop-tasks-send-digest"):
        host.manage("schedulerctl", "run", key)
    host.create_schedules(immediate="shop.tasks.immediate", dummy="shop.tasks.dummy")

    # The node has one slot, and no worker is running yet.
    node = host.start_node()
    assert host.wait_for_runs("immediate")[0]["result"] == 5
    assert "Sent only" in browser.get(f"cron/runs/{host.wait_for_runs('dummy')[0]['id']}/")
    host.wait_for(lambda: all(run["result"] for run in host.runs()), "the tasks to be enqueued")
    assert node.stop() == 0
    assert "The task was sent" in browser.get(f"cron/runs/{host.runs('charge')[0]['id']}/")
    host.manage("db_worker", "--batch")
    host.start_node()

    assert host.wait_for_runs("shop-tasks-send-digest")[0]["result"] == "Sent the digest for 7 days"
    (failed,) = host.wait_for_runs("charge")
    assert (failed["state"], failed["error"]) == ("failed", "ValueError: declined 3 in attempt 1")
    assert "shop/tasks.py" in failed["traceback"]
    enqueued = host.query("SELECT priority FROM django_tasks_database_dbtaskresult")
    assert sorted(row["priority"] for row in enqueued) == [0, 10]


def test_switch_keeps_the_old_backends_waiting_tasks(make_host):
    files = {
        "shop/tasks.py": example(PAGE, "shop/tasks.py, with a task"),
        "old_tasks.py": example(PAGE, "old_tasks.py"),
    }
    host = make_host(TASKS_DB, database="postgresql", settings=SETTINGS, files=files)
    view = f"from shop.tasks import *\n{example(PAGE, 'In a view')}\nprint(result.id)"
    host.shell(view)

    host.add_settings(example(PAGE, "settings.py, for the backend"))
    host.add_settings(example(PAGE, "settings.py, for a task's options"))
    host.manage("migrate")
    result_id = host.shell(view)
    host.manage("runscheduler", "--once")
    host.manage("db_worker", "--settings", "old_tasks", "--batch")

    receipt = "Sent the receipt for order 42"
    read = f"from shop.tasks import *\nprint(send_receipt.get_result({result_id!r}).return_value)"
    assert host.shell(read) == receipt
    (old,) = host.query("SELECT status FROM django_tasks_database_dbtaskresult")
    assert (old["status"], len(host.runs())) == ("SUCCESSFUL", 1)
