"""Release directories behind a ``current`` link, with jobs that keep their own record in files."""

import getpass
import shutil
from textwrap import dedent

from tests.docs import deployment_recipes
from tests.processes import working_in

GUIDE = "docs/how-to/deployment.md"
SUPERVISORD_CONF = """
    [supervisord]
    childlogdir=%(here)s
    [unix_http_server]
    file=%(here)s/control
    [supervisorctl]
    serverurl=unix://%(here)s/control
    [rpcinterface:supervisor]
    supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
"""
JOBS = """
    import importlib, pathlib, time
    from django.conf import settings
    from distcron_app import current_context, every, job

    RECORDS = pathlib.Path(settings.RECORDS)
    RELEASE = (pathlib.Path(__file__).parent / "release").read_text()
    # With these policies, a slow machine delays occurrences instead of skipping them.
    PATIENT = {"overlap": "queue_all", "misfire": "run_all"}

    def record(name, value):
        with open(RECORDS / f"{name}.txt", "a") as file:
            file.write(f"{value}\\n")

    def count(name):
        record(name, int(current_context().scheduled_at.timestamp()))

    def hold(name, until):
        record(f"{name}-started", RELEASE)
        while not ((RECORDS / until).exists() or (RECORDS / "finish").exists()):
            time.sleep(0.05)
        # This import is the module's first, so it shows which directory the job now reads.
        record(f"{name}-finished", importlib.import_module(f"shop.late_{name}").RELEASE)

    @job(schedule=every(1, key="tick", **PATIENT))
    def tick():
        count("tick")

    @job(schedule=every(1, key="long", max_runs=1))
    def long():
        hold("long", "finish-long")

    # It holds up its own next runs on purpose, which would count as blocked.
    @job(schedule=every(1, key="relay", notify="nobody"))
    def relay():
        if not (RECORDS / "finish").exists():
            hold("relay", f"finish-{RELEASE}")
"""
# The file to append to, and the text.
FAULTS = {
    "syntax": ("shop/jobs.py", "def broken(:"),
    "import": ("shop/jobs.py", "import not_installed"),
    "settings": ("mysite/settings.py", "raise KeyError('NEW_VARIABLE')"),
    "node": ("mysite/settings.py", "import sys; assert 'schedulerctl' in sys.argv"),
    "crash": ("shop/__init__.py", "import os; os.kill(os.getpid(), 9)"),
    "exit": ("mysite/settings.py", "raise SystemExit(0)"),
    "database": ("mysite/settings.py", "DATABASES['default']['NAME'] = '/missing/database'"),
}


def localize(host, text):
    """Move a recipe to the project's directory and to this user."""
    for path in ("/srv/mysite", "/var/log/supervisor"):
        text = text.replace(path, str(host.path))
    return text.replace("user=mysite", f"user={getpass.getuser()}").replace("User=mysite\n", "")


def program(name):
    (text,) = deployment_recipes("ini", f"; /etc/supervisor/conf.d/{name}.conf")
    return text


def start_supervisor(host, programs):
    host.write("supervisord.conf", dedent(SUPERVISORD_CONF) + localize(host, programs))
    return host.spawn("supervisord", "--nodaemon", "-c", host.path / "supervisord.conf")


class Releases:
    """Copies of the project in ``host``, which itself stays intact for the tests' commands.

    The job ``relay`` runs on each release until the next replaces it, and ``long`` on the first.
    """

    def __init__(self, host):
        self._host = host
        self._directories = []
        self.good = []
        host.add_settings(f"RECORDS = {str(host.path)!r}")
        host.write("shop/jobs.py", JOBS)
        self.stamp("0")

    def stamp(self, name):
        self._host.write("shop/release", name)
        for job in ("long", "relay"):
            self._host.write(f"shop/late_{job}.py", f"RELEASE = {name!r}")

    def install(self, fault=None):
        """Create the next release, and point the link at it."""
        root, name = self._host.path, str(len(self._directories))
        directory = root / "releases" / name
        self.stamp(name)
        for package in ("mysite", "shop"):
            ignore = shutil.ignore_patterns("__pycache__")
            shutil.copytree(root / package, directory / package, ignore=ignore)
        shutil.copy(root / "manage.py", directory)
        (directory / ".venv").symlink_to(self._host.python.parent.parent)
        if fault:
            file, text = FAULTS[fault]
            self._host.append(directory / file, text)
        else:
            self.good.append(name)
        self._directories.append(directory)
        self._host.run("ln", "-sfn", directory, "current")

    def deploy(self, restart, fault=None):
        """Install a release during a job, run the command ``restart``, and check the outcome."""
        self.wait_for("long-started", ["0"])
        self.wait_for("relay-started", self.good)
        self.install(fault)
        result = self._host.run(*restart, check=False)
        assert result.returncode == (1 if fault else 0), (fault, result.stdout, result.stderr)
        if not fault:
            (self._host.path / f"finish-{self.good[-2]}").touch()
            self.wait_for("relay-started", self.good)
        self.wait_for_more("tick")
        assert self.read("relay-finished") == self.good[:-1]

    def read(self, name):
        file = self._host.path / f"{name}.txt"
        return file.read_text().split() if file.exists() else []

    def wait_for(self, name, values):
        self._host.wait_for(lambda: len(self.read(name)) >= len(values), f"{name} {values}")
        assert self.read(name) == values

    def wait_for_more(self, name):
        count = len(self.read(name))
        self._host.wait_for(lambda: len(self.read(name)) > count, f"another {name}")

    def finish_long_job(self):
        assert not self.read("long-finished")
        (self._host.path / "finish-long").touch()
        self.wait_for("long-finished", ["0"])
        retired = "SELECT id FROM distcron_node WHERE state = 'draining'"
        self._host.wait_for(lambda: not self._host.query(retired), "the retired nodes to exit")

    def assert_each_occurrence_ran_once(self, name, seconds=1):
        times = sorted(map(int, self.read(name)))
        assert times == list(range(times[0], times[-1] + 1, seconds))

    def assert_stops_without_loss(self, stop):
        (self._host.path / "finish").touch()
        stop()
        self.assert_each_occurrence_ran_once("tick")
        for job in ("long", "relay"):
            assert self.read(f"{job}-finished") == self.read(f"{job}-started")
        assert not [run for run in self._host.runs() if run["state"] in ("failed", "lost")]
        assert not self._host.query("SELECT * FROM distcron_node WHERE state <> 'left'")
        paths = {*self._directories, *(self._host.path / "releases").iterdir()}
        paths |= {path.with_name(f"{path.name} (deleted)") for path in paths}
        self._host.wait_for(lambda: not any(map(working_in, paths)), "all processes to exit")
