"""The wheel in the output of ``startproject``, with no change but ``INSTALLED_APPS``."""

import shutil
from collections import Counter

import pytest

from tests.hosts.environments import STANDARD
from tests.hosts.project import Host
from tests.hosts.web import RUNSERVER, Browser, create_admin, serve

MODELS = """
from django.db import models

class Stock(models.Model):
    name = models.CharField(max_length=20, unique=True)
    run = models.IntegerField()
"""
JOBS = """
from distcron_app import JobContext, every, job
from shop.models import Stock

@job(
    schedule=[
        every(2, "seconds", key=f"stock-{n}", max_runs=10, misfire="run_all", overlap="queue_all")
        for n in range(8)
    ]
)
def count_stock(ctx: JobContext):
    for number in range(10):
        name = f"{ctx.schedule_key}-{number}"
        Stock.objects.update_or_create(name=name, defaults={"run": ctx.run_id})
"""


@pytest.fixture
def host(installer, tmp_path):
    host = Host(tmp_path, installer.python(STANDARD))
    shutil.rmtree(tmp_path)
    tmp_path.mkdir()
    host.run("django-admin", "startproject", "mysite", ".")
    host.add_settings('INSTALLED_APPS += ["distcron_app", "shop"]')
    host.write("shop/__init__.py", "")
    host.write("shop/models.py", MODELS)
    # Keeps the lock files apart from those of other tests.
    host.env["TMPDIR"] = str(tmp_path)
    yield host
    host.close()


def test_concurrent_jobs_and_admin_saves_all_succeed(host):
    host.manage("makemigrations", "shop")
    host.manage("migrate")
    create_admin(host)
    host.write("shop/jobs.py", JOBS)
    browser = Browser(serve(host, RUNSERVER))
    browser.log_in()
    browser.add_schedule("edited", "shop.count_stock", 86_400)
    (edited,) = host.query("SELECT id FROM distcron_schedule")
    node = host.spawn("python", "manage.py", "runscheduler")
    host.wait_for(lambda: " is active" in node.output, "the node")
    host.manage("schedulerctl", "sync")

    for turn in range(10):
        host.wait_for(lambda turn=turn: len(host.runs()) > 8 * turn, "the next runs")
        for number in range(10):
            page = f"admin/distcron/schedule/{edited['id']}/change/"
            browser.submit(page, notes=f"Save {10 * turn + number + 1}")
    host.wait_for_runs(count=80)

    assert node.stop() == 0
    runs = [run for run in host.runs() if run["key"] != "edited"]
    assert Counter((run["state"], run["error"]) for run in runs) == {("succeeded", ""): 80}
    assert len(host.query("SELECT id FROM shop_stock WHERE name LIKE 'stock-%%'")) == 80
    assert host.query("SELECT notes FROM distcron_schedule WHERE key = 'edited'") == [
        {"notes": "Save 100"}
    ]
    assert "database is locked" not in node.output
    assert node.output.count("Nobody is alerted") == 1
