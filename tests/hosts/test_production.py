"""A production set-up: the shipped Supervisor and nginx files around an instrumented project."""

import json
import os
import re
import shutil
import ssl
from collections import Counter
from datetime import timedelta
from itertools import pairwise

import pytest

from project.demo.site import copy_nginx, make_certificate
from tests.hosts.environments import ROOT
from tests.hosts.web import Browser, create_admin, is_listening
from tests.services import HOST, free_port

NODES, OCCURRENCES, INTERVAL_SECONDS = 3, 5, 2
KEYS = ("orm", "async", "command")

SETTINGS = """
    MIDDLEWARE += ["django.contrib.auth.middleware.LoginRequiredMiddleware"]
    SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
    SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = True
    DISTCRON["MANAGEMENT_COMMANDS"] = ["record_execution"]
    if DATABASES["default"]["ENGINE"].endswith("postgresql"):
        DATABASES["default"]["OPTIONS"]["pool"] = True

    import sentry_sdk
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, export

    class FileTransport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                with open(BASE_DIR / "sentry.txt", "a") as file:
                    file.write(f"{event.get('message') or event}\\n")

    class FileExporter(export.SpanExporter):
        def export(self, spans):
            with open(BASE_DIR / "spans.txt", "a") as file:
                file.writelines(f"{span.name}\\n" for span in spans)
            return export.SpanExportResult.SUCCESS

    sentry_sdk.init(dsn="http://key@127.0.0.1/1", transport=FileTransport, release="1")
    provider = TracerProvider()
    provider.add_span_processor(export.BatchSpanProcessor(FileExporter()))
    trace.set_tracer_provider(provider)
"""

FILES = {
    "shop/models.py": """
        from django.db import models

        class Execution(models.Model):
            kind = models.CharField(max_length=20)
            scheduled_at = models.DateTimeField()
    """,
    "shop/jobs.py": """
        from contextlib import contextmanager

        import sentry_sdk
        from opentelemetry import trace

        from distcron_app import current_context, job
        from shop.models import Execution

        @contextmanager
        def traced_execution(kind):
            with trace.get_tracer("shop").start_as_current_span(kind):
                yield Execution(kind=kind, scheduled_at=current_context().scheduled_at)
                sentry_sdk.capture_message(kind)
                print(f"recorded by {kind}")

        @job
        def orm_job():
            with traced_execution("orm") as execution:
                execution.save()

        @job
        async def async_job():
            with traced_execution("async") as execution:
                await execution.asave()
    """,
    "shop/management/commands/record_execution.py": """
        from django.core.management import BaseCommand

        from shop.jobs import traced_execution

        class Command(BaseCommand):
            def handle(self, **options):
                with traced_execution("command") as execution:
                    execution.save()
    """,
}


def start_supervisor(host, web_port):
    """Run the shipped programs with this project's paths and one scheduler per node."""
    programs = (ROOT / "deploy/supervisor/distcron.conf").read_text()
    for shipped, local in {
        "user=distcron\n": "",
        "/etc/distcron/env": f"{host.path}/env",
        "/srv/distcron/venv/bin/python": str(host.python),
        "/srv/distcron/app": str(host.path),
        "/var/log/distcron/": f"{host.path}/",
        "project.wsgi": "mysite.wsgi",
        "scheduler.log": "scheduler-%(process_num)d.log",
        "scheduler]": f"scheduler]\nnumprocs={NODES}\nprocess_name=node-%(process_num)d",
    }.items():
        assert shipped in programs
        programs = programs.replace(shipped, local)
    host.write("project/gunicorn.conf.py", (ROOT / "project/gunicorn.conf.py").read_text())
    host.write("env", f"WEB_BIND={HOST}:{web_port}\n")
    host.write("supervisord.conf", f"[supervisord]\nchildlogdir={host.path}\n{programs}")
    return host.spawn("supervisord", "--nodaemon", "-c", host.path / "supervisord.conf")


def start_nginx(host, web_port):
    """Run the shipped site and return a browser that trusts only its certificate."""
    port = free_port()
    make_certificate(host.path, f"IP:{HOST}")
    copy_nginx(host.path, http_port=free_port(), https_port=port, web_port=web_port)
    site = host.path / "nginx/distcron.conf"
    site.write_text(site.read_text().replace("distcron.example.org", HOST))
    nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    host.spawn(nginx, "-c", host.path / "nginx.conf")
    host.wait_for(lambda: is_listening(port) and is_listening(web_port), "nginx and gunicorn")
    tls = ssl.create_default_context(cafile=host.path / "tls/fullchain.pem")
    return Browser(f"https://{HOST}:{port}", tls)


def node_states(host):
    return [node["state"] for node in host.query("SELECT state FROM distcron_node")]


@pytest.fixture
def redis_writes(redis):
    """Provide a function that returns the keys set in Redis since the test began."""
    with redis.client() as client, client.pubsub() as events:
        client.config_set("notify-keyspace-events", "E$")
        events.subscribe("__keyevent@0__:set")
        assert events.get_message(timeout=30)["type"] == "subscribe"
        yield lambda: [event["data"].decode() for event in iter(events.get_message, None)]


@pytest.mark.parametrize(
    "database", [pytest.param("postgresql", marks=pytest.mark.tier("ci")), "mysql"]
)
def test_admin_schedules_run_once_per_occurrence_on_three_nodes(make_host, redis_writes, database):
    host = make_host(database=database, redis=True, settings=SETTINGS, files=FILES)
    host.manage("collectstatic", "--noinput")
    token = create_admin(host)
    web_port = free_port()
    supervisor = start_supervisor(host, web_port)
    browser = start_nginx(host, web_port)
    host.wait_for(lambda: node_states(host) == ["active"] * NODES, "three active nodes")

    assert "/admin/login/?next=" in browser.open("cron/runs/").url
    assert json.loads(browser.get("cron/api/runs", token))["runs"] == []
    browser.log_in()
    # With these policies, a slow machine delays occurrences instead of skipping them.
    options = {"max_runs": OCCURRENCES, "overlap": "queue_all", "misfire": "run_all"}
    browser.add_schedule("orm", "shop.orm_job", INTERVAL_SECONDS, **options)
    browser.add_schedule("async", "shop.async_job", INTERVAL_SECONDS, **options)
    options["arguments"] = '{"command": "record_execution"}'
    browser.add_schedule("command", "distcron.management_command", INTERVAL_SECONDS, **options)
    runs = host.wait_for_runs(count=len(KEYS) * OCCURRENCES)
    assert {(run["state"], run["attempt"], run["error"]) for run in runs} == {("succeeded", 1, "")}

    history = browser.get("cron/runs/")
    for run in runs:
        assert f'href="/cron/runs/{run["id"]}/"' in history
        assert f"recorded by {run['key']}" in browser.get(f"cron/runs/{run['id']}/")
    assert ".dc-body" in browser.get(re.search(r'"(/static/\S+/distcron.css)"', history)[1])

    assert supervisor.stop() == 0
    assert node_states(host) == ["left"] * NODES
    executions = host.query("SELECT * FROM shop_execution ORDER BY scheduled_at")
    for key in KEYS:
        times = [row["scheduled_at"] for row in executions if row["kind"] == key]
        assert times == [run["scheduled_at"] for run in host.runs(key)]
        gaps = [later - earlier for earlier, later in pairwise(times)]
        assert gaps == [timedelta(seconds=INTERVAL_SECONDS)] * (OCCURRENCES - 1)
    locks = " ".join(redis_writes())
    assert all(f"schedule:{run['schedule_id']}" in locks for run in runs), locks
    for name in ("sentry.txt", "spans.txt"):
        received = Counter((host.path / name).read_text().splitlines())
        assert received == dict.fromkeys(KEYS, OCCURRENCES), name
