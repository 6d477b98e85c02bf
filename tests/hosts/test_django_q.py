"""Follow "Migrate from django-q2" and go back, with a real cluster."""

import shlex

from tests.docs import code_blocks, example, schedulerctl_calls
from tests.hosts.environments import Environment

PAGE = "docs/how-to/migrate-from-django-q.md"
DJANGO_Q = Environment("django-q", ("django-q2",), ("postgres",))
SETTINGS = """
INSTALLED_APPS += ["django_q"]
Q_CLUSTER = {"orm": "default", "workers": 1, "timeout": 30, "retry": 60}
"""
TASKS = """
def sync_orders(region, limit=1):
    return [region, limit]
"""
ROWS = """
from django_q.tasks import schedule

schedule("shop.tasks.sync_orders", "eu", limit=5, name="orders", schedule_type="H")
schedule("django.core.management.call_command", "clearsessions", name="clear", schedule_type="H")
"""
# The scheduler, without the cluster's 30 seconds between its calls.
SCHEDULE_THREE_TIMES = """
from django_q.conf import Conf
from django_q.scheduler import scheduler

for _ in range(3 if Conf.SCHEDULER else 0):
    scheduler()
"""
ENQUEUE = "from django_q.tasks import async_task; async_task('shop.tasks.sync_orders', 'us')"


def test_migrate_and_go_back(make_host):
    preview, node, apply, check, _, pause = map(shlex.split, code_blocks(PAGE, "sh"))
    files = {"shop/tasks.py": TASKS}
    host = make_host(DJANGO_Q, database="postgresql", settings=SETTINGS, files=files)
    host.shell(ROWS)

    report = host.run(*preview, check=False)
    assert report.returncode == 3
    assert "job(sync_orders)" in " ".join(report.stdout.split())
    host.write("shop/jobs.py", example(PAGE, "shop/jobs.py"))
    host.add_settings(example(PAGE, "settings.py"))
    host.run(*preview)
    host.spawn(*node)
    host.add_settings('Q_CLUSTER["scheduler"] = False')
    cluster = host.spawn("python", "manage.py", "qcluster")
    assert "twice" not in host.run(*apply).stderr

    for arguments in schedulerctl_calls(PAGE):
        if arguments[0] == "edit":
            host.manage("schedulerctl", *arguments)
    for key in ("orders", "clear"):
        host.manage("schedulerctl", "run", key, "--wait")
    assert host.runs("orders")[-1]["result"] == ["eu", 5]
    assert "orders" in host.run(*check).stdout
    host.shell(SCHEDULE_THREE_TIMES)
    host.shell(ENQUEUE)
    tasks = host.wait_for(lambda: host.query("SELECT success FROM django_q_task"), "the task")
    assert tasks == [{"success": True}]
    cluster.stop()

    host.run(*pause)
    assert host.query("SELECT DISTINCT state FROM distcron_schedule") == [{"state": "paused"}]
    host.query("UPDATE django_q_schedule SET next_run = next_run - interval '5 hours'")
    host.add_settings('del Q_CLUSTER["scheduler"]\nQ_CLUSTER["catch_up"] = False')
    host.shell(SCHEDULE_THREE_TIMES)
    assert len(host.query("SELECT id FROM django_q_ormq")) == 2
