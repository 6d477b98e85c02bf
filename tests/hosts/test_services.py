"""The manual's service files for one host, under Supervisor and a private instance of systemd."""

import contextlib
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.docs import code_blocks
from tests.hosts import releases
from tests.hosts.web import is_listening
from tests.hosts.with_server import GUIDE, finish_job, get, nodes, start_job
from tests.services import HOST

# A user instance needs a control group, and the sign that the system has booted with systemd.
START_SYSTEMD = """
    echo $$ > "$1/cgroup.procs"
    mount -t tmpfs none /run && mkdir -p /run/systemd/system
    mount --bind "$1/.." /sys/fs/cgroup
    exec /lib/systemd/systemd --user --unit=basic.target --log-target=console
"""


def localize(host, text, port):
    text = releases.localize(host, text)
    return text.replace("mysite.wsgi", f"mysite.wsgi --bind {HOST}:{port}")


@pytest.fixture
def host(make_site):
    host = make_site()
    (host.path / ".venv").symlink_to(host.python.parent.parent)
    host.env["PATH"] = "/usr/bin:/bin"  # without the virtualenv
    return host


class Systemd:
    def __init__(self, host, port):
        self._host, self._port = host, port

    def install(self, page, extra=""):
        (text,) = code_blocks(page, "ini", "# /etc/systemd/")
        extra += f"\nStandardOutput=append:{self._host.path}/service.log\n"
        text = localize(self._host, text, self._port).replace("[Install]", f"{extra}[Install]")
        self.write("mysite.service", text)

    def write(self, name, text):
        self._host.write(f".config/systemd/user/{name}", text)

    def __call__(self, *arguments, check=True):
        return self._host.run("systemctl", "--user", *arguments, check=check).stdout.strip()

    def show(self, name):
        return self("show", "mysite", "--value", f"--property={name}")


@pytest.fixture
def systemd(host, port):
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    roots = [Path(point) for _device, point, kind, *_rest in mounts if kind == "cgroup2"]
    if os.geteuid() or not (roots and shutil.which("systemctl") and os.access(roots[0], os.W_OK)):
        pytest.skip("A private systemd needs root, and a writable cgroup2 hierarchy.")
    group = roots[0] / f"distcron-test-{os.urandom(4).hex()}"
    group.mkdir()
    (host.path / "run").mkdir(mode=0o700)
    host.env["XDG_RUNTIME_DIR"] = str(host.path / "run")
    manager = host.spawn("unshare", "--mount", "sh", "-ec", START_SYSTEMD, "sh", str(group))
    try:
        host.wait_for((host.path / "run/systemd/private").exists, "systemd")
        yield Systemd(host, port)
    finally:
        (host.path / "finish").touch()
        manager.close()
        for directory, _names, _files in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)


def assert_serves_during_restart(host, port, restart):
    start_job(host)
    (old,), worker = nodes(host), get(port)
    command = host.spawn(*restart)
    nodes(host, "draining")
    assert get(port) == worker
    finish_job(host)
    assert command.popen.wait(120) == 0
    assert set(nodes(host, "left", count=2)) > {old}  # The new one sleeps.
    assert get(port) != worker


def test_the_unit_of_the_site_starts_reloads_and_restarts(host, port, systemd):
    systemd.install(GUIDE)
    systemd("start", "mysite")
    assert systemd.show("StatusText") == "Gunicorn arbiter booted"
    worker = get(port)
    systemd("reload", "mysite")
    host.wait_for(lambda: not Path(f"/proc/{worker}").exists(), "the old worker to exit")
    assert_serves_during_restart(host, port, ["systemctl", "--user", "restart", "mysite"])
    systemd("stop", "mysite")
    assert systemd.show("Result") == "success"


def test_a_socket_starts_the_site_and_the_watchdog_ignores_the_node(host, port, systemd):
    systemd.install(GUIDE, "WatchdogSec=5")
    systemd.write("mysite.socket", f"[Socket]\nListenStream={HOST}:{port}\n")
    systemd("start", "mysite.socket")
    worker = get(port)
    start_job(host)
    (node,) = nodes(host)
    os.kill(node, signal.SIGSTOP)
    first = int(systemd.show("WatchdogTimestampMonotonic"))
    host.wait_for(lambda: int(systemd.show("WatchdogTimestampMonotonic")) > first + 10e6)
    os.kill(node, signal.SIGKILL)
    assert (get(port), systemd.show("NRestarts")) == (worker, "0")


@pytest.mark.parametrize("flag", ["", " --hot-restart"])
@pytest.mark.parametrize("options", ["", " --sleep", ' --fresh --with "gunicorn mysite.wsgi"'])
def test_the_unit_of_the_node_runs_a_job_and_drains(host, port, systemd, options, flag):
    systemd.install("docs/how-to/deployment.md")
    unit = host.path / ".config/systemd/user/mysite.service"
    added = localize(host, options, port)
    text = unit.read_text().replace("/current", "")
    unit.write_text(text.replace(" --hot-restart", flag + added))
    systemd("start", "mysite")
    assert is_listening(port) == ("--with" in options)
    start_job(host)
    assert int(systemd.show("WatchdogTimestampMonotonic"))
    systemd("stop", "--no-block", "mysite")
    nodes(host, "draining")
    finish_job(host)
    host.wait_for(lambda: systemd.show("ActiveState") == "inactive", "the stop")
    assert systemd.show("Result") == "success"


def test_a_reload_keeps_the_jobs_and_fails_on_broken_code(host, systemd):
    site = releases.Releases(host)
    host.manage("migrate")
    site.install()
    systemd.install(releases.GUIDE, "WatchdogSec=20")
    systemd("start", "mysite")
    parent = systemd.show("MainPID")
    for fault in (None, "import", None, "node", "settings", None, None):
        site.deploy(("systemctl", "--user", "reload", "mysite"), fault)
        assert systemd.show("ActiveState") == "active"
    site.finish_long_job()
    first = int(systemd.show("WatchdogTimestampMonotonic"))
    host.wait_for(lambda: int(systemd.show("WatchdogTimestampMonotonic")) > first, "a ping")
    assert (systemd.show("MainPID"), systemd.show("ActiveState")) == (parent, "active")
    site.assert_stops_without_loss(lambda: systemd("stop", "mysite"))
    assert systemd.show("Result") == "success"


def test_the_supervisor_program_restarts_the_site(host, port):
    (program,) = code_blocks(GUIDE, "ini", "; /etc/supervisor/")
    releases.start_supervisor(host, localize(host, program, port))
    host.wait_for(lambda: is_listening(port), "the site")
    restart = ["supervisorctl", "-c", "supervisord.conf", "restart", "mysite"]
    assert_serves_during_restart(host, port, restart)
