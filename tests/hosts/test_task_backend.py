"""distcron as the backend for Django's tasks, in a project with real nodes."""

import json
import os
import signal

import pytest

from tests.hosts.environments import CELERY, STANDARD, Environment

# Wagtail and other libraries import the package django-tasks instead of django.tasks.
WAGTAIL = Environment("wagtail", ("wagtail>=8.1",), ("postgres",))
SETTINGS = """
POLICIES = {
    "shop.tasks.flaky": {"max_attempts": 2, "backoff_delays": [0]},
    "shop.tasks.hang": {"run_timeout_seconds": 1, "kill_grace_seconds": 120},
    "shop.tasks.hold_apart": {"isolation": "own"},
}
TASKS = {
    "default": {
        "BACKEND": "distcron_app.task_backend.Backend",
        "QUEUES": ["default", "apart"],
        "OPTIONS": {"POLICIES": POLICIES},
    }
}
DISTCRON |= {"PROCESSES": 1, "THREADS": 2}
"""
TASKS = """
import os, pathlib, time
from django.tasks import signals, task

def record(name, value):
    with open(f"{name}.txt", "a") as file:
        file.write(f"{value}\\n")

def finished(task_result, **kwargs):
    stored = task_result.task.get_result(task_result.id)
    record("finished", f"{stored.task.name} {stored.status}")

signals.task_finished.connect(finished)

@task
def echo(*args, **kwargs):
    record("echo", args)
    return [args, kwargs]

@task
async def add(a, b):
    return a + b

@task(takes_context=True)
def flaky(context):
    return 1 / (context.attempt - 1)

@task
def hang():
    time.sleep(600)

@task
def crash():
    os.abort()

@task
def hold(number):
    record("started", number)
    while not pathlib.Path("finish").exists():
        time.sleep(0.05)

@task(queue_name="apart")
def hold_apart(number):
    hold.call(number)
"""
JOBS = """
from distcron_app import job

@job
def tick():
    return "tick"
"""


@pytest.fixture
def make_shop(make_host):
    def make(settings="", environment=STANDARD, **options):
        files = {"shop/tasks.py": TASKS}
        return make_host(
            environment, settings=SETTINGS + settings, jobs=JOBS, files=files, **options
        )

    return make


def enqueue(host, *calls):
    """Evaluate calls such as ``echo.enqueue(1)``, and return the IDs of their results."""
    code = "".join(f"print({call}.id)\n" for call in calls)
    return host.shell(f"from shop.tasks import *\n{code}").split()


def results(host, ids):
    code = f"""
        import json
        from shop.tasks import echo

        for each in map(echo.get_backend().get_result, {ids!r}):
            value = each.return_value if each.status == "SUCCESSFUL" else None
            errors = [error.exception_class.__name__ for error in each.errors]
            print(json.dumps([each.status, value, errors]))
    """
    return [json.loads(line) for line in host.shell(code).splitlines()]


def recorded(host, name):
    file = host.path / f"{name}.txt"
    return sorted(file.read_text().splitlines()) if file.exists() else []


@pytest.mark.parametrize(
    ("database", "flags", "settings"),
    [
        pytest.param("postgresql", [], "", marks=pytest.mark.tier("ci"), id="default"),
        pytest.param("mariadb", ["--fresh"], "", id="fresh"),
        pytest.param("mysql", ["--hot-restart"], "", id="hot restart"),
        pytest.param("sqlite", ["--once"], "", id="once"),
        pytest.param("sqlite", ["--sleep"], "USE_TZ = False", id="sleep"),
        pytest.param("postgresql", [], 'DISTCRON["WORKER_START_METHOD"] = "spawn"', id="spawn"),
    ],
)
def test_tasks_run_in_every_mode(make_shop, database, flags, settings):
    host = make_shop(settings, database=database)
    ids = enqueue(
        host,
        "echo.enqueue(1.0, z=1, a=2)",
        "add.enqueue(1, 2)",
        "flaky.enqueue()",
        "hang.enqueue()",
    )
    host.spawn(host.python, "manage.py", "runscheduler", *flags)
    host.wait_for_runs(count=4)

    assert results(host, ids) == [
        ["SUCCESSFUL", [[1.0], {"z": 1, "a": 2}], []],
        ["SUCCESSFUL", 3, []],
        ["SUCCESSFUL", 1.0, ["ZeroDivisionError"]],
        ["FAILED", None, ["RunTimedOut"]],
    ]
    expected = ["add SUCCESSFUL", "echo SUCCESSFUL", "flaky SUCCESSFUL", "hang FAILED"]
    host.wait_for(lambda: recorded(host, "finished") == expected, "the signals")


@pytest.mark.parametrize(
    ("settings", "mode"),
    [
        ("", "IMMEDIATE 30"),
        ('DATABASES["default"]["OPTIONS"] = {"transaction_mode": "DEFERRED"}', "DEFERRED 30"),
        pytest.param("del TASKS", "IMMEDIATE 30", marks=pytest.mark.tier("ci")),
    ],
)
def test_transactions_on_sqlite_wait_for_the_nodes(make_shop, settings, mode):
    settings = f'DATABASES["default"]["OPTIONS"] = {{}}\n{settings}'
    host = make_shop(settings, migrate=False)
    code = """
        from django.db import connection

        (milliseconds,) = connection.cursor().execute("PRAGMA busy_timeout").fetchone()
        print(connection.transaction_mode, milliseconds // 1000)
    """
    assert host.shell(code) == mode


def test_tasks_of_a_celery_queue_run_on_its_workers(make_shop, redis):
    host = make_shop('DISTCRON["CELERY_QUEUES"] = ["default"]', CELERY, database="postgresql")
    app = f"from celery import Celery\napp = Celery(broker={redis.url!r})\napp.autodiscover_tasks()"
    host.write("mysite/celery.py", app)
    host.write("mysite/__init__.py", "from .celery import app")
    options = ("-Q", "default", "--concurrency=1", "--without-mingle", "--without-gossip")
    settings = {"DJANGO_SETTINGS_MODULE": "mysite.settings"}
    host.spawn("celery", "-A", "mysite", "worker", *options, env=settings)
    host.start_node()
    ids = enqueue(host, "echo.enqueue(1.0, z=1)", "add.enqueue(1, 2)", "flaky.enqueue()")
    host.wait_for_runs(count=3)

    assert results(host, ids) == [
        ["SUCCESSFUL", [[1.0], {"z": 1}], []],
        ["SUCCESSFUL", 3, []],
        ["SUCCESSFUL", 1.0, ["ZeroDivisionError"]],
    ]
    expected = ["add SUCCESSFUL", "echo SUCCESSFUL", "flaky SUCCESSFUL"]
    host.wait_for(lambda: recorded(host, "finished") == expected, "the signals")


@pytest.mark.parametrize("flags", [[], ["--fresh"]])
def test_task_finished_is_sent_once_for_a_killed_task(make_shop, flags):
    settings = """
POLICIES["shop.tasks.hold_apart"]["kill_grace_seconds"] = 1
DISTCRON["DRAIN_SECONDS"] = 0
"""
    host = make_shop(settings, database="postgresql")
    enqueue(host, "crash.enqueue()")
    node = host.start_node(*flags)
    host.wait_for(lambda: recorded(host, "finished"), "the signal of the crash")
    enqueue(host, "hold_apart.enqueue(1)")
    host.wait_for(lambda: recorded(host, "started"), "the task to start")
    node.stop()

    assert recorded(host, "finished") == ["crash FAILED", "hold_apart FAILED"]


def test_task_wakes_a_sleeping_node(make_shop):
    host = make_shop()
    node = host.spawn(host.python, "manage.py", "runscheduler", "--sleep", "--log=json")
    host.wait_for(lambda: node.events("sleeping"), "the node to sleep")
    enqueue(host, "echo.enqueue(1)")
    assert host.wait_for_runs()[0]["state"] == "succeeded"


@pytest.mark.parametrize(
    ("task", "flags"),
    [
        pytest.param("hold", [], marks=pytest.mark.tier("ci")),
        ("hold_apart", []),
        ("hold", ["--fresh"]),
    ],
)
def test_slow_tasks_leave_every_slot_to_schedules_and_survive_a_stop(make_shop, task, flags):
    host = make_shop(database="postgresql")
    enqueue(host, *(f"{task}.enqueue({number})" for number in range(6)))
    node = host.start_node(*flags)
    host.wait_for(lambda: len(recorded(host, "started")) == 2, "the tasks to fill their slots")

    host.create_schedules(shared="shop.tick", apart={"job": "shop.tick", "isolation": "own"})
    assert [host.wait_for_runs(key)[0]["result"] for key in ("shared", "apart")] == ["tick"] * 2
    os.kill(node.pid, signal.SIGTERM)
    host.wait_for(lambda: node.events("draining"), "the drain")
    (host.path / "finish").touch()
    host.wait_for(lambda: not node.is_running, "the node to exit")

    states = [run["state"] for run in host.runs() if run["trigger"] == "task"]
    assert states == ["succeeded"] * 2 + ["queued"] * 4
    assert recorded(host, "started") == ["0", "1"]


@pytest.mark.parametrize("separate", [None, "postgresql"])
def test_task_commits_and_rolls_back_with_its_caller(make_shop, separate):
    host = make_shop(database="postgresql", separate=separate)
    host.shell("""
        from contextlib import suppress
        from django.db import transaction
        from distcron_app.database.connection import db_alias
        from shop.tasks import echo

        with suppress(ZeroDivisionError), transaction.atomic():
            echo.enqueue("rolled back")
            1 / 0
        with transaction.atomic():
            result = echo.enqueue("committed")
            with suppress(ZeroDivisionError), transaction.atomic():
                echo.enqueue("savepoint")
                1 / 0
            with suppress(ZeroDivisionError), transaction.atomic(db_alias()):
                echo.enqueue("inner")
                1 / 0
        result.refresh()
    """)
    host.manage("runscheduler", "--once")
    assert recorded(host, "echo") == ["('committed',)"]


def test_task_is_dropped_if_another_database_rolls_back(make_shop):
    other = 'DATABASES["other"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}'
    host = make_shop(settings=other)
    host.shell("""
        from contextlib import suppress
        from django.db import transaction
        from shop.tasks import echo

        with suppress(ZeroDivisionError), transaction.atomic("other"):
            with transaction.atomic():
                echo.enqueue("half committed")
            echo.enqueue("rolled back")
            1 / 0
        with transaction.atomic("other"), transaction.atomic():
            echo.enqueue("committed")
    """)
    host.manage("runscheduler", "--once")
    assert recorded(host, "echo") == ["('committed',)"]
    assert len(host.runs()) == 1


@pytest.mark.parametrize("version", ["0.7.0", "0.9.0", "0.11.0"])
def test_django_tasks_before_0_12_is_refused(make_shop, version):
    environment = Environment(f"django-tasks-{version}", (f"django-tasks=={version}",))
    host = make_shop(environment=environment, migrate=False)
    host.write("shop/tasks.py", "import django_tasks\ndjango_tasks.task()(print)")
    for command in ("check", "runscheduler"):
        error = host.manage(command, check=False).stderr
        assert f"does not work with django-tasks {version}" in error
        assert "AUTODISCOVER_EXCLUDE" not in error


@pytest.mark.parametrize("database", ["postgresql", "mariadb", "mysql"])
def test_open_transaction_delays_no_other_task(make_shop, database):
    host = make_shop(database=database)
    host.start_node()
    code = (
        "from django.db import transaction; from shop.tasks import echo, hold\n"
        "with transaction.atomic(): echo.enqueue('open'); hold.call(0)"
    )
    host.spawn(host.python, "manage.py", "shell", "-c", code)
    host.wait_for(lambda: recorded(host, "started"), "the transaction")
    enqueue(host, "echo.enqueue('other')")

    host.wait_for(lambda: recorded(host, "echo") == ["('other',)"], "the other task")
    (host.path / "finish").touch()
    host.wait_for(lambda: len(recorded(host, "echo")) == 2, "the committed task")


def test_library_that_uses_django_tasks_gets_its_signals_and_exceptions(make_shop):
    host = make_shop(environment=WAGTAIL)
    host.append(
        "shop/tasks.py",
        """
        import django_tasks, django_tasks.signals

        @django_tasks.task()
        def index():
            pass

        django_tasks.signals.task_finished.connect(finished)
        """,
    )
    enqueue(host, "index.enqueue()")
    host.manage("runscheduler", "--once")

    assert recorded(host, "finished") == ["index SUCCESSFUL"] * 2
    host.shell("""
        import contextlib, django_tasks.exceptions
        from shop.tasks import index

        with contextlib.suppress(django_tasks.exceptions.TaskResultDoesNotExist):
            index.get_result("unknown")
    """)


def test_wagtail_indexes_a_page_through_a_node(make_shop):
    settings = """
INSTALLED_APPS += ["django.contrib.postgres", "wagtail.search", "wagtail", "taggit"]
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
"""
    host = make_shop(settings, WAGTAIL, database="postgresql")
    search = "from wagtail.models import Page; print(Page.objects.search('Harvest').count())"
    host.shell("""
        from wagtail.models import Page

        page = Page.get_first_root_node().add_child(instance=Page(title="Harvest"))
        page.save_revision().publish()
    """)
    assert host.shell(search) == "0"

    host.start_node()
    runs = host.wait_for_runs(count=len(host.runs()))

    assert {run["state"] for run in runs} == {"succeeded"}, [run["error"] for run in runs]
    assert host.shell(search) == "1"
    serial = host.query("SELECT job FROM distcron_schedule WHERE max_active = 1")
    assert {row["job"] for row in serial} == {
        "task:modelsearch.tasks.insert_or_update_object_task",
        "task:wagtail.tasks.update_reference_index_task",
    }


@pytest.mark.parametrize("flags", [[], ["--fresh"], ["--once"]], ids=str)
def test_a_call_with_a_new_argument_waits_for_the_new_code(make_shop, flags):
    host = make_shop(database="postgresql")
    host.append("shop/tasks.py", "@task\ndef notify(order):\n    return order + 1")
    ids = enqueue(host, "notify.enqueue(7, channel='sms')", "notify.enqueue('7')")
    node = host.spawn(host.python, "manage.py", "runscheduler", *flags)
    host.wait_for_runs()
    if "--once" in flags:
        host.wait_for(lambda: not node.is_running, "the node to exit")
    else:
        node.stop()
    # The TypeError of the second call is raised inside the task.
    assert results(host, ids) == [["READY", None, []], ["FAILED", None, ["TypeError"]]]

    host.append("shop/tasks.py", "@task\ndef notify(order, channel):\n    return channel")
    host.manage("runscheduler", "--once")
    assert results(host, ids)[0] == ["SUCCESSFUL", "sms", []]


def test_a_small_connection_pool_fails_no_task(make_shop):
    settings = """
DATABASES["default"]["OPTIONS"] = {"pool": frozendict(min_size=1, max_size=2, timeout=1)}
DISTCRON["THREADS"] = 8
"""
    host = make_shop(settings, database="postgresql")
    code = """
        @task
        def report():
            from django.db import connection
            connection.cursor().execute("SELECT pg_sleep(1.5)")
    """
    host.append("shop/tasks.py", code)
    enqueue(host, *["report.enqueue()"] * 6)
    node = host.start_node()
    assert [run["state"] for run in host.wait_for_runs(count=6)] == ["succeeded"] * 6
    assert "threads_limited_by_pool alias=default max_size=2" in node.output
