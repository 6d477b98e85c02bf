"""Run the snippets of the deployment and access guides in a project that followed the quickstart.

Only paths, addresses, the user and the host name are replaced. The open-file limit is also lowered
if this machine's hard limit is below it.
"""

import getpass
import http.client
import json
import os
import re
import resource
import shlex
import shutil
import signal
import ssl
import sys
from pathlib import Path
from urllib.parse import urlencode

import pytest
import yaml

from distcron_app.checks.doctor.shutdown import (
    evaluate_service,
    supervisor_services,
    systemd_service,
)
from distcron_app.conf import Config
from distcron_app.queries.findings import OK
from project.demo.site import make_certificate
from tests.docs import DEPLOYMENT_PAGES, ROOT, code_blocks, deployment_recipes, example
from tests.hosts.environments import Environment
from tests.hosts.project import TIMEOUT
from tests.hosts.web import PASSWORD, Browser, Document, create_admin, is_listening, serve
from tests.services import HOST, free_port

GUIDE = "docs/how-to/deployment.md"
CLOUD = "docs/how-to/cloud.md"
ACCESS = "docs/how-to/access.md"
QUICKSTART = "docs/quickstart.md"
WHEEL_AND_GUNICORN = Environment("wheel-and-gunicorn", ("gunicorn",))
OPEN_FILES = min(65535, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
USUAL_LIMIT = ("sh", "-c", 'ulimit -Sn 1024; exec "$@"', "sh")
HONCHO = Path(sys.executable).with_name("honcho")

WAITING_JOB = """
    import pathlib, time

    @job
    def wait_for_file():
        pathlib.Path("started").touch()
        while not pathlib.Path("finish").exists():
            time.sleep(0.05)
"""
CONFLICTING_JOB = """
    from distcron_app import every

    @job(schedule=every(60, key="taken"))
    def conflicting():
        pass
"""
INVOICE = (
    "from django.db import models\n\nclass Invoice(models.Model):\n    text = models.TextField()\n"
)
INSERTING_JOB = """
    from billing.models import Invoice

    @job
    def insert():
        wait_for_file()
        Invoice.objects.create()
"""
SEND_STATEMENT = """
    def send_statement(number):
        with open("sent", "a") as file:
            print(number, file=file)
        if not pathlib.Path("finish").exists():
            time.sleep(0.3)
"""
LONG_WORK = """
    import asyncio, time

    from django.tasks import task
    from distcron_app import JobContext, job

    def record(kind, name):
        with open(kind, "a") as file:
            print(name, file=file)

    def work(name, wait=time.sleep):
        record("begun", name)
        wait(40)
        record("done", name)

    async def await_work(name):
        record("begun", name)
        await asyncio.sleep(40)
        record("done", name)

    @task
    def export(name):
        work(name)

    @task
    async def fetch(name):
        await await_work(name)

    @job(name="billing.report")
    def report(ctx: JobContext):
        work(ctx.schedule_key, ctx.wait)

    @job(name="billing.poll", shared_loop=True)
    async def poll(ctx: JobContext):
        await await_work(ctx.schedule_key)
"""
SUPERVISORCTL_CONF = """
    [inet_http_server]
    port={host}:{port}
    [rpcinterface:supervisor]
    supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
    [supervisorctl]
    serverurl=http://{host}:{port}
"""
# The parts of Debian's main files that the snippets rely on.
SUPERVISORD_CONF = """
    [supervisord]
    childlogdir=%(here)s
    [include]
    files=etc/supervisor/conf.d/*.conf
"""
NGINX_CONF = """
    daemon off;
    user {user};
    pid {path}/nginx.pid;
    error_log stderr;
    events {{}}
    http {{
        include /etc/nginx/mime.types;
        access_log off;
        client_body_temp_path {path}/temp-body;
        proxy_temp_path {path}/temp-proxy;
        fastcgi_temp_path {path}/temp-fastcgi;
        uwsgi_temp_path {path}/temp-uwsgi;
        scgi_temp_path {path}/temp-scgi;
        include {path}/etc/nginx/conf.d/*.conf;
    }}
"""


@pytest.fixture
def host(make_host):
    """Return the output of ``startproject`` with only the quickstart's changes, not migrated."""
    host = make_host(WHEEL_AND_GUNICORN, migrate=False)
    # A host's usual settings would hide those that the guide forgets.
    shutil.rmtree(host.path / "mysite")
    (host.path / "manage.py").unlink()
    host.run(host.python, "-m", "django", "startproject", "mysite", ".")
    (host.path / ".venv").symlink_to(host.python.parent.parent)
    host.add_settings(example("README.md", "settings.py"))
    host.add_settings(example("docs/reference/databases.md", "settings.py, for SQLite"))
    host.append("mysite/urls.py", example(QUICKSTART, "urls.py"))
    host.write("billing/__init__.py", "")
    host.write("billing/jobs.py", example("README.md", "billing/jobs.py"))
    host.append("billing/jobs.py", WAITING_JOB)
    # Keeps the lock files and gunicorn's control socket apart from those of other tests.
    host.env.update(TMPDIR=str(host.path), HOME=str(host.path))
    return host


def snippet(language, prefix=""):
    (text,) = deployment_recipes(language, prefix)
    return text


def localize(host, text, ports=None):
    replacements = {
        "/srv/mysite/current": str(host.path),
        "/srv/mysite": str(host.path),
        "/var/log/supervisor": str(host.path),
        "/etc/ssl/mysite": f"{host.path}/tls",
        "/tmp/alive": f"{host.path}/alive",
        "user=mysite": f"user={getpass.getuser()}",
        "mysite.example.org": HOST,
        "0.0.0.0": HOST,
        "65535": str(OPEN_FILES),
        **(ports or {}),
    }
    return re.sub("|".join(map(re.escape, replacements)), lambda old: replacements[old[0]], text)


def install(host, language, prefix, ports=None):
    """Write each snippet to the path in its first line, below the project's directory."""
    for text in deployment_recipes(language, prefix):
        host.write(text.split()[1].removeprefix("/"), localize(host, text, ports))


def node_pid(host):
    sql = "SELECT pid FROM distcron_node WHERE state = 'active'"
    return host.wait_for(lambda: host.query(sql), "an active node")[0]["pid"]


def children(process):
    return Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()


def open_file_limit(pid):
    return int(re.search(r"open files +(\d+)", Path(f"/proc/{pid}/limits").read_text())[1])


def assert_drains(host, stop):
    """Call ``stop`` during a job, and let the job finish only once the node is draining."""
    host.create_schedules(waiting="billing.wait_for_file")
    host.wait_for((host.path / "started").exists, "the job to start")
    stop()
    sql = (
        "SELECT n.id FROM distcron_node n JOIN distcron_run r ON r.node_id = n.id"
        " WHERE n.state = %s AND r.job = 'billing.wait_for_file'"
    )
    host.wait_for(lambda: host.query(sql, ["draining"]), "the drain")
    (host.path / "finish").touch()
    host.wait_for(lambda: host.query(sql, ["left"]), "the node to leave")
    assert [run["state"] for run in host.runs("waiting")] == ["succeeded"]


def request(connection, path, method="GET"):
    try:
        connection.request(method, path)
        return connection.getresponse()
    finally:
        connection.close()


def test_supervisor_gunicorn_and_nginx_serve_the_dashboard_and_run_jobs(host):
    web_port, http_port, https_port = free_port(), free_port(), free_port()
    ports = {
        "127.0.0.1:8000": f"{HOST}:{web_port}",
        "listen 80": f"listen {HOST}:{http_port}",
        "listen 443": f"listen {HOST}:{https_port}",
    }
    host.add_settings(localize(host, snippet("python", "# settings.py, behind nginx")))
    host.manage("migrate")
    host.manage("collectstatic", "--noinput")
    create_admin(host)
    install(host, "ini", "; /etc/supervisor/", ports)
    host.write("supervisord.conf", SUPERVISORD_CONF)
    supervisor = host.spawn(*USUAL_LIMIT, "supervisord", "--nodaemon", "-c", "supervisord.conf")
    install(host, "nginx", "# /etc/nginx/", ports)
    host.append("etc/nginx/nginx.conf", NGINX_CONF.format(path=host.path, user=getpass.getuser()))
    make_certificate(host.path, f"IP:{HOST}")
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    nginx = host.spawn(*USUAL_LIMIT, program, "-c", host.path / "etc/nginx/nginx.conf")
    host.wait_for(lambda: is_listening(https_port) and is_listening(web_port), "the web servers")

    tls = ssl.create_default_context(cafile=host.path / "tls/fullchain.pem")
    browser = Browser(f"https://{HOST}:{https_port}", tls)
    cookie = browser.open("admin/login/").headers["Set-Cookie"]
    assert cookie.startswith("csrftoken=") and "Secure" in cookie
    browser.log_in()
    browser.add_schedule("invoices", "billing.send_invoices", 1, max_runs=1, misfire="run_all")
    (run,) = host.wait_for_runs("invoices")
    page = browser.get(f"cron/runs/{run['id']}/")
    assert "Sending 100 invoices" in page
    stylesheet = re.search(r'"(/static/\S+/distcron.css)"', page)[1]
    assert browser.open(stylesheet).headers["Content-Type"] == "text/css"
    for path, status in {"cron/": 200, stylesheet: 200, "cron/ready": 200, "none": 404}.items():
        response = browser.open(path)
        assert response.status == status
        assert response.headers.get_all("Strict-Transport-Security") == ["max-age=31536000"]

    redirect = request(http.client.HTTPConnection(HOST, http_port, TIMEOUT), "/cron/")
    assert (redirect.status, redirect.headers["Location"]) == (301, f"https://{HOST}/cron/")
    other_client = http.client.HTTPSConnection(
        HOST, https_port, timeout=TIMEOUT, source_address=("127.0.0.2", 0), context=tls
    )
    for path in ("/cron/ready", "/admin/distcron/dashboard/live"):
        assert request(other_client, path).status == 403
    host.wait_for(lambda: request(other_client, "/admin/login/", "POST").status == 429, "a 429")

    output = host.manage("check", "--deploy", check=False).stderr
    # The last two are the SECRET_KEY and the console mailer of startproject.
    expected = {"security.W004", "security.W008", "security.W009", "mail.E001"}
    assert set(re.findall(r"\((\w+\.[EW]\d+)\)", output)) == expected
    assert (
        "open file limit" in host.manage("schedulerctl", "doctor", "--deploy", check=False).stdout
    )
    (worker,) = children(nginx)
    programs = children(supervisor)
    assert [open_file_limit(pid) for pid in (worker, *programs)] == [OPEN_FILES] * 3
    node_pid(host)

    assert_drains(host, supervisor.popen.terminate)
    assert supervisor.popen.wait(TIMEOUT) == 0
    assert "stopped: mysite-scheduler (exit status 0)" in supervisor.output


def test_supervisor_runs_a_node_with_django_redis_locks(host, redis):
    settings = example(GUIDE, "settings.py, with django-redis")
    host.add_settings(settings.replace("redis://redis.internal:6379/1", redis.url))
    host.manage("migrate")
    install(host, "ini", "; /etc/supervisor/conf.d/mysite-scheduler")
    host.write("supervisord.conf", SUPERVISORD_CONF)
    supervisor = host.spawn("supervisord", "--nodaemon", "-c", "supervisord.conf")
    node_pid(host)
    findings = json.loads(host.manage("schedulerctl", "doctor", "--json", check=False).stdout)
    assert {each["code"]: each["level"] for each in findings["findings"]}["redis.lock"] == OK
    assert_drains(host, supervisor.popen.terminate)


def test_a_restart_under_the_supervisor_file_of_the_readme_loses_no_long_task_or_job(host):
    host.add_settings('TASKS = {"default": {"BACKEND": "distcron_app.task_backend.Backend"}}')
    host.write("billing/tasks.py", LONG_WORK)
    host.append("billing/jobs.py", "import billing.tasks")
    host.manage("migrate")
    (program,) = code_blocks("README.md", "ini", "; /etc/supervisor/")
    host.write("etc/supervisor/conf.d/mysite-scheduler.conf", localize(host, program))
    control = SUPERVISORCTL_CONF.format(host=HOST, port=free_port())
    host.write("supervisord.conf", SUPERVISORD_CONF + control)
    host.spawn("supervisord", "--nodaemon", "-c", "supervisord.conf")
    node_pid(host)

    def recorded(kind):
        file = host.path / kind
        return sorted(file.read_text().split()) if file.exists() else []

    host.create_schedules(
        thread="billing.report",
        process={"job": "billing.report", "isolation": "own"},
        loop="billing.poll",
    )
    host.shell("""
        from billing.tasks import export, fetch
        for number in range(2):
            export.enqueue(f"export-{number}")
            fetch.enqueue(f"fetch-{number}")
    """)
    names = ["export-0", "export-1", "fetch-0", "fetch-1", "loop", "process", "thread"]
    host.wait_for(lambda: recorded("begun") == names, "all runs to begin")

    host.run("supervisorctl", "-c", "supervisord.conf", "restart", "mysite-scheduler:*")

    assert recorded("begun") == recorded("done") == names
    assert [run["state"] for run in host.runs()] == ["succeeded"] * len(names)
    node_pid(host)


def test_procfile_migrates_serves_and_drains_under_honcho(host):
    host.write("Procfile", localize(host, snippet("procfile")))
    host.run(HONCHO, "start", "release")
    port = free_port()
    honcho = host.spawn(HONCHO, "start", "web", "scheduler", env={"PORT": str(port)})
    host.wait_for(lambda: is_listening(port), "gunicorn")
    Browser(f"http://{HOST}:{port}").get("cron/ready")

    # This is the signal that honcho sends, without the SIGKILL that follows it after 5 s.
    group = os.getpgid(node_pid(host))
    assert_drains(host, lambda: os.killpg(group, signal.SIGTERM))
    honcho.popen.wait(TIMEOUT)


def test_crontab_line_runs_a_job_and_gives_cron_nothing_to_mail(host):
    host.add_settings(example("docs/how-to/run-once.md", "settings.py"))
    host.manage("migrate")
    host.create_schedules(invoices="billing.send_invoices")
    *fields, command = localize(host, snippet("crontab")).split(maxsplit=5)
    assert fields == ["*"] * 5
    assert "%" not in command  # cron would replace it with a newline
    variables = [f"HOME={host.path}", "LOGNAME=mysite", "PATH=/usr/bin:/bin", "SHELL=/bin/sh"]
    variables.append(f"TMPDIR={host.path}")
    result = host.run("env", "-i", "--chdir=/", *variables, "/bin/sh", "-c", command)
    assert [run["state"] for run in host.runs()] == ["succeeded"]
    assert result.stdout + result.stderr == ""


def test_commands_of_the_cronjob_and_platform_schedulers_run_a_job(host):
    host.manage("migrate")
    job = yaml.safe_load(localize(host, snippet("yaml", "# cronjob.yaml")))["spec"]["jobTemplate"]
    (container,) = job["spec"]["template"]["spec"]["containers"]
    lines = re.findall(r"`(python manage.py runscheduler --once .*?)`", (ROOT / CLOUD).read_text())
    for number, command in enumerate([container["command"], *map(shlex.split, lines)]):
        host.create_schedules(**{f"invoices-{number}": "billing.send_invoices"})
        host.run(*command)
    assert [run["state"] for run in host.runs()] == ["succeeded"] * 3


def start_pod(host, name):
    """Run the Deployment's command until its startup probe passes, as a kubelet would."""
    text = localize(host, snippet("yaml", "# scheduler.yaml"), {"/tmp/alive": name})
    (container,) = yaml.safe_load(text)["spec"]["template"]["spec"]["containers"]
    probe = container["startupProbe"]["exec"]["command"]
    assert probe == container["livenessProbe"]["exec"]["command"]
    assert host.run(*probe, check=False).returncode != 0
    variables = {each["name"]: each["value"] for each in container["env"]}
    node = host.spawn(*USUAL_LIMIT, *container["command"], env=variables)
    host.wait_for(lambda: host.run(*probe, check=False).returncode == 0, "the probe to pass")
    return node


def test_an_old_pod_stays_alive_and_finishes_its_job_beside_the_new_one(host):
    host.manage("migrate")
    old = start_pod(host, "old-alive")
    assert open_file_limit(node_pid(host)) == OPEN_FILES

    def roll_out():
        start_pod(host, "new-alive")
        old.popen.terminate()
        host.create_schedules(invoices="billing.send_invoices")
        assert host.wait_for_runs("invoices")[0]["state"] == "succeeded"
        for _second in range(5):
            (host.path / "old-alive").unlink()
            host.wait_for((host.path / "old-alive").exists, "the liveness file to be touched")

    assert_drains(host, roll_out)
    assert old.popen.wait(TIMEOUT) == 0


def test_the_pod_has_a_volume_for_the_file_of_its_probes():
    pod = yaml.safe_load(snippet("yaml", "# scheduler.yaml"))["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    ((variable,), (mount,)) = container["env"], container["volumeMounts"]
    assert os.path.dirname(variable["value"]) == mount["mountPath"]
    assert pod["volumes"] == [{"name": mount["name"], "emptyDir": {}}]


def test_the_rollback_script_continues_after_a_skipped_schedule_but_not_for_broken_code(host):
    host.manage("migrate")
    host.create_schedules(taken="billing.send_invoices")
    host.append("billing/jobs.py", CONFLICTING_JOB)
    assert host.manage("schedulerctl", "sync", check=False).returncode == 5
    host.write("releases/README", "")
    (host.path / "releases/old").symlink_to(host.path)
    script = snippet("sh", "#!/bin/sh\n# rollback.sh").replace("/srv/mysite", str(host.path))
    # The rest needs running services.
    script = "".join(line for line in script.splitlines(True) if "restart" not in line)
    link = host.path / "current"

    assert "taken" in host.run("sh", "-c", script, "sh", "old").stderr
    assert link.is_symlink()

    link.unlink()
    host.append("billing/jobs.py", "import not_installed")
    assert "not_installed" in host.run("sh", "-c", script, "sh", "old", check=False).stderr
    assert not link.is_symlink()


@pytest.mark.parametrize(
    ("option", "state"),
    [("default=0", "failed"), ("db_default=0", "succeeded"), ("null=True", "succeeded")],
)
def test_a_job_on_old_code_can_insert_only_if_a_new_field_follows_the_guide(host, option, state):
    def migrate(model):
        host.write("billing/models.py", model)
        host.manage("makemigrations", "billing")
        host.manage("migrate")

    migrate(INVOICE)
    host.append("billing/jobs.py", INSERTING_JOB)
    host.start_node()
    host.create_schedules(inserting="billing.insert")
    host.wait_for((host.path / "started").exists, "the job to start")
    migrate(f"{INVOICE}    total = models.IntegerField({option})\n")
    (host.path / "finish").touch()
    assert [run["state"] for run in host.wait_for_runs("inserting")] == [state]


def test_the_next_node_resumes_a_job_from_its_checkpoint(host):
    host.append("billing/jobs.py", example(CLOUD, "billing/jobs.py, with checkpoints"))
    host.append("billing/jobs.py", SEND_STATEMENT)
    host.manage("migrate")
    old = host.start_node("--drain-seconds=1")
    host.manage("schedulerctl", "run", "statements")
    sent = host.path / "sent"
    host.wait_for(sent.exists, "the first statement")
    assert old.stop() == 0
    (host.path / "finish").touch()
    host.start_node()
    (run,) = host.wait_for_runs("statements")
    assert (run["state"], run["attempt"]) == ("succeeded", 2)
    assert list(map(int, sent.read_text().split())) == list(range(180))


def test_stop_timeouts_leave_time_for_the_drain():
    drain_seconds = Config().drain_seconds
    (program,) = supervisor_services(snippet("ini", "; /etc/supervisor/conf.d/mysite-scheduler"))
    unit = systemd_service("node", [snippet("ini", "# /etc/systemd/")])
    assert {evaluate_service(each, drain_seconds).level for each in (program, unit)} == {OK}
    for manifest in deployment_recipes("yaml"):
        period = re.search(r"(?:stop_grace_period|GracePeriodSeconds): (\d+)", manifest)[1]
        flag = re.search(r"--drain-seconds (\d+)", manifest)
        assert int(period) > (int(flag[1]) if flag else Config().long_drain_seconds) + 15


def test_every_container_recipe_has_an_init_process():
    manifests = deployment_recipes("yaml")
    assert [bool(re.search("(init|shareProcessNamespace): true", each)) for each in manifests] == [
        True
    ] * 3


def test_every_recipe_sets_the_same_open_file_limit():
    setting = r"(?:minfds|LimitNOFILE|nofile|ulimit -Sn)[=: ]+(\d+)"
    text = "".join((ROOT / page).read_text() for page in DEPLOYMENT_PAGES)
    assert re.findall(setting, text) == ["65535"] * 6


def start_site(host, **fields):
    """Create a member of "Cron viewer" and return a browser that is not signed in."""
    host.manage("migrate")
    host.shell(f"""
        from django.contrib.auth.models import Group, User

        user = User.objects.create_user("colleague", password="{PASSWORD}", **{fields!r})
        user.groups.add(Group.objects.get(name="Cron viewer"))
    """)
    return Browser(serve(host))


def sign_in(browser):
    """Open the dashboard, and sign in on the page that it redirects to."""
    return browser.submit(browser.open("cron/").url, username="colleague", password=PASSWORD)


def press(browser, action, **values):
    """Submit the dashboard's form that posts to ``action``."""
    document = Document(browser.get("cron/"))
    forms = [each for each in document.elements if each.get("action") == action]
    assert forms, f"No form posts to {action}."
    (token,) = {form.get("csrfmiddlewaretoken") for form in document.forms} - {None}
    return browser.open(action, urlencode({"csrfmiddlewaretoken": token, **values}).encode())


def test_staff_member_of_a_default_group_sees_the_dashboard(host):
    browser = start_site(host, is_staff=True)
    assert sign_in(browser).url == f"{browser.base}cron/"
    assert 'name="language"' not in browser.get("admin/distcron/dashboard/")
    assert browser.open("admin/distcron/schedule/add/").status == 403


def test_user_who_is_not_staff_signs_in_chooses_a_language_and_signs_out(host):
    host.append("mysite/urls.py", example(ACCESS, "urls.py, for users who are not staff"))
    host.append("mysite/urls.py", example(ACCESS, "urls.py, for the language choice"))
    host.add_settings(example(ACCESS, "mysite/settings.py"))
    browser = start_site(host)
    assert sign_in(browser).url == f"{browser.base}cron/"
    assert "Ringkasan" in press(browser, "/i18n/setlang/", language="id", next="/cron/").text
    press(browser, "/accounts/logout/")
    assert browser.open("cron/").url == f"{browser.base}accounts/login/?next=/cron/"
