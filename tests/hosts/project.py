"""A host project: the output of ``startproject mysite``, an app ``shop``, and distcron."""

import contextlib
import json
import os
import signal
import subprocess
import time
from textwrap import dedent

from tests.docs import example
from tests.hosts.databases import database_settings, query
from tests.processes import working_in
from tests.separate_database import GUIDE, ROUTER

TIMEOUT = 180
FINISHED = {"succeeded", "failed", "cancelled", "lost", "skipped"}
INHERITED_VARIABLES = ("HOME", "LANG", "LC_ALL", "LD_LIBRARY_PATH")


class Process:
    """A background process in its own session, with stdout and stderr in one file."""

    def __init__(self, command, log, **options):
        self.log = log
        with open(log, "ab") as file:
            self.popen = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
                **options,
            )
        self.pid = self.popen.pid

    @property
    def output(self):
        return self.log.read_text(errors="replace")

    @property
    def is_running(self):
        return self.popen.poll() is None

    def events(self, name=None):
        """Return the JSON log events of a node, optionally only those called ``name``."""
        events = []
        for line in self.output.splitlines():
            if line.startswith("{"):
                with contextlib.suppress(ValueError):
                    events.append(json.loads(line))
        return [event for event in events if name in (None, event.get("event"))]

    def stop(self, timeout=TIMEOUT):
        """Send SIGTERM and return the exit code."""
        self.popen.terminate()
        return self.popen.wait(timeout)

    def close(self):
        if self.is_running:
            try:
                self.stop(timeout=30)
            except subprocess.TimeoutExpired:
                os.killpg(self.pid, signal.SIGKILL)
                self.popen.wait()


class Host:
    """A project in the directory ``path``, run by the interpreter ``python``.

    ``settings`` and ``urls`` are appended to the generated modules, ``jobs`` becomes
    ``shop/jobs.py``, and ``files`` maps relative paths to contents. All are dedented.
    ``database`` is a URL; the default is SQLite.
    """

    def __init__(
        self, path, python, *, database=None, settings="", urls="", jobs="", files=None, env=None
    ):
        self.path = path
        self.python = python
        self.database = database or f"sqlite://{path}/db.sqlite3"
        self.project_database = self.database
        self.processes = []
        self.env = {
            **{name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ},
            "PATH": f"{python.parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
        }
        self.run(python, "-m", "django", "startproject", "mysite", ".")
        self.env.update(env or {})
        if self.database.startswith(("mysql", "mariadb")):
            self.add_settings("import pymysql\npymysql.install_as_MySQLdb()")
        self.add_settings(f"""
            DEBUG = False
            ALLOWED_HOSTS = ["127.0.0.1", "localhost", "testserver"]
            INSTALLED_APPS += ["distcron_app", "shop"]
            DATABASES = {{"default": {database_settings(self.database)!r}}}
            STATIC_ROOT = BASE_DIR / "static"
            DISTCRON = {{"NAMESPACE": "host-{os.urandom(6).hex()}"}}
        """)
        self.add_settings(settings)
        self.append("mysite/urls.py", "from django.urls import include")
        self.append(
            "mysite/urls.py", 'urlpatterns += [path("cron/", include("distcron_app.urls"))]'
        )
        self.append("mysite/urls.py", urls)
        self.write("shop/__init__.py", "")
        if jobs:
            self.write("shop/jobs.py", jobs)
        for name, text in (files or {}).items():
            self.write(name, text)

    def write(self, name, text):
        file = self.path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(dedent(text))

    def append(self, name, text):
        with open(self.path / name, "a") as file:
            file.write(f"\n{dedent(text)}\n")

    def add_settings(self, text):
        self.append("mysite/settings.py", text)

    def use_separate_database(self, url=None):
        """Add the guide's router. ``query()`` then reads distcron's database."""
        self.database = url or f"sqlite://{self.path}/scheduler.sqlite3"
        if self.database.startswith(("mysql", "mariadb")):
            self.add_settings("import pymysql\npymysql.install_as_MySQLdb()")
        self.write("mysite/routers.py", ROUTER)
        self.add_settings(f'DATABASES["scheduler"] = {database_settings(self.database)!r}')
        self.add_settings(example(GUIDE, "settings.py"))

    def run(self, *command, check=True, env=None):
        """Run a program in the project directory and return the ``CompletedProcess``."""
        result = subprocess.run(
            command,
            cwd=self.path,
            env={**self.env, **(env or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        assert not (check and result.returncode), f"{command}:\n{result.stdout}{result.stderr}"
        return result

    def manage(self, *arguments, **options):
        """Run ``manage.py`` and return the ``CompletedProcess``."""
        return self.run(self.python, "manage.py", *arguments, **options)

    def shell(self, code, **options):
        """Run Python code after ``django.setup()`` and return what it prints."""
        return self.manage("shell", "--no-imports", "-c", dedent(code), **options).stdout.strip()

    def spawn(self, *command, env=None):
        """Start a program in the background. The virtualenv is first on ``PATH``."""
        log = self.path / f"process-{len(self.processes)}.log"
        process = Process(command, log, cwd=self.path, env={**self.env, **(env or {})})
        self.processes.append(process)
        return process

    def start_node(self, *arguments, env=None):
        """Start ``runscheduler --log json`` and wait until the node is active."""
        node = self.spawn(
            self.python, "manage.py", "runscheduler", "--log=json", *arguments, env=env
        )

        def is_active():
            assert node.is_running, f"The node exited:\n{node.output}"
            sql = "SELECT id FROM distcron_node WHERE pid = %s AND state = 'active'"
            return self.query(sql, [node.pid])

        self.wait_for(is_active, "the node to start")
        return node

    def create_schedules(self, **schedules):
        """Create schedules from ``key="job name"`` or ``key={field: value}``.

        A schedule without ``kind`` or ``cron`` gets one manual run and is not otherwise due.
        """
        self.shell(f"""
            import datetime
            from distcron_app.operations.runs import run_now
            from distcron_app.models import Schedule

            for key, fields in {schedules!r}.items():
                fields = {{"job": fields}} if isinstance(fields, str) else fields
                manual = not fields.keys() & {{"kind", "cron"}}
                if manual:
                    later = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=30)
                    fields.update(kind="once", run_at=later)
                schedule = Schedule.objects.create(**{{"key": key, "name": key, **fields}})
                assert schedule.state != "invalid", schedule.state_reason
                if manual:
                    run_now(schedule, actor="tests", via="cli")
        """)

    def query(self, sql, params=()):
        return query(self.database, sql, params)

    def runs(self, key=None):
        """Return the runs, oldest first, with their ``key``, ``output`` and ``traceback``."""
        rows = self.query(
            "SELECT r.*, s.key, o.output, o.traceback FROM distcron_run r "
            "LEFT JOIN distcron_schedule s ON s.id = r.schedule_id "
            "LEFT JOIN distcron_runoutput o ON o.run_id = r.id ORDER BY r.id"
        )
        return [row for row in rows if key in (None, row["key"])]

    def wait_for_runs(self, key=None, count=1):
        """Wait until at least ``count`` runs have finished, in any state, and return them."""

        def finished():
            runs = [run for run in self.runs(key) if run["state"] in FINISHED]
            return runs if len(runs) >= count else None

        return self.wait_for(finished, f"{count} finished runs of {key or 'any schedule'}")

    def wait_for(self, condition, what="the condition", timeout=TIMEOUT):
        """Return the first true value of ``condition()``, or fail with the process logs."""
        deadline = time.monotonic() + timeout
        while not (value := condition()):
            if time.monotonic() > deadline:
                logs = "\n".join(f"{p.log}:\n{p.output[-4000:]}" for p in self.processes)
                raise AssertionError(f"Timed out waiting for {what}.\n{logs}")
            time.sleep(0.25)
        return value

    def close(self):
        for process in reversed(self.processes):
            process.close()

    def kill_all(self):
        """Kill every process that works in the project's directory, and wait until none is left."""

        def kill():
            found = working_in(self.path)
            for pid in found:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not found

        self.wait_for(kill, "all processes to exit")
