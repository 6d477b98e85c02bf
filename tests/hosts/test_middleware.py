"""The documented middleware on a node and a Celery worker. Only the SDKs' transports are fake."""

import json

import pytest

from tests.docs import example
from tests.hosts.environments import Environment
from tests.hosts.records import lines

EXTRAS = ("postgres", "celery", "sentry", "opentelemetry")
TRACING = Environment("tracing", ("opentelemetry-sdk", "celery[redis]"), EXTRAS)
TELEMETRY = """
    import json
    import sentry_sdk
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, export

    def append(name, value):
        with open(f"{name}.jsonl", "ab", buffering=0) as file:
            file.write(json.dumps(value).encode() + b"\\n")

    class Transport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            for item in envelope.items:
                append(item.type, json.loads(item.get_bytes()))

    class Exporter(export.SpanExporter):
        def export(self, spans):
            for span in spans:
                append("spans", json.loads(span.to_json()))

    sentry_sdk.init(
        dsn="http://key@127.0.0.1/1", transport=Transport, release="1", attach_stacktrace=True
    )
    provider = TracerProvider()
    provider.add_span_processor(export.BatchSpanProcessor(Exporter(), schedule_delay_millis=100))
    trace.set_tracer_provider(provider)
"""
CELERY = """
    import os
    from celery import Celery

    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
    app = Celery("mysite", broker=os.environ["BROKER"])
    app.autodiscover_tasks()
"""
JOBS = """
    import asyncio
    import os
    import sentry_sdk
    from asgiref.sync import sync_to_async
    from django.contrib.auth.models import User
    from opentelemetry import trace
    from billing.middleware import current_tenant
    from distcron_app import current_context, job

    @job
    def flaky(tenant, password):
        with trace.get_tracer("shop").start_as_current_span("child"):
            sentry_sdk.add_breadcrumb(category="shop", message=f"{tenant} {password}")
            sentry_sdk.set_extra("object", OSError(password))
        if current_context().attempt == 1:
            os.write(1, b"from a descriptor\\n")
            raise KeyError(password)
        return current_tenant.get()

    @job
    async def flaky_async(tenant, password):
        return flaky(tenant, password)

    both_runs = asyncio.Barrier(2)

    @job(shared_loop=True)
    async def flaky_shared(tenant, password):
        await both_runs.wait()
        if tenant == "loop-thread":
            return await sync_to_async(flaky)(tenant, password)
        return flaky(tenant, password)

    @job
    def bad_commit():
        User.groups.through.objects.create(user_id=999, group_id=999)

    @job
    def message(password):
        copy = password
        sentry_sdk.capture_message(f"using {copy}")

    @job
    def slow():
        current_context().wait(600)
"""
MODES = {
    "sync": {},
    "async": {"job": "shop.flaky_async"},
    "loop": {"job": "shop.flaky_shared"},
    "loop-thread": {"job": "shop.flaky_shared"},
    "transactional": {"delivery": "transactional"},
    "own": {"isolation": "own"},
    "celery": {"queue": "reports"},
    "billing-manual": {},
    "billing-scheduled": {"kind": "interval", "interval_seconds": 1, "max_runs": 1},
    "unmonitored": {"kind": "interval", "interval_seconds": 1, "max_runs": 1},
}
SECRET = {"password": "hunter2-secret"}
FLAKY = {"job": "shop.flaky", "max_attempts": 2, "backoff": "fixed", "backoff_delays": "0.1"}
SCHEDULES = {
    **{key: {**FLAKY, "arguments": {"tenant": key, **SECRET}, **MODES[key]} for key in MODES},
    "bad-commit": {"job": "shop.bad_commit", "delivery": "transactional"},
    "timeout": {"job": "shop.slow", "run_timeout_seconds": 1},
    "message": {"job": "shop.message", "arguments": SECRET},
}


@pytest.fixture(scope="module")
def host(make_module_host, redis):
    host = make_module_host(
        TRACING,
        database="postgresql",
        jobs=JOBS,
        env={"BROKER": redis.url},
        files={
            "billing/middleware.py": example("docs/how-to/middleware.md", "billing/middleware.py"),
            "mysite/documented.py": example("docs/how-to/tracing.md", "settings.py"),
            "mysite/telemetry.py": TELEMETRY,
            "mysite/celery.py": CELERY,
            "mysite/__init__.py": "from .celery import app",
        },
        settings="""
            from mysite import documented, telemetry

            DISTCRON.update(documented.DISTCRON, CELERY_QUEUES=["reports"])
            DISTCRON["JOB_MIDDLEWARE"] += ["billing.middleware.tenant_middleware"]
            DISTCRON["MISFIRE_GRACE_SECONDS"] = 600
        """,
    )
    host.create_schedules(**SCHEDULES)
    options = ("-Q", "reports", "--concurrency=1", "--without-mingle", "--without-gossip")
    host.spawn("celery", "-A", "mysite", "worker", *options)
    host.start_node("--processes=1")  # Both runs at the barrier need the same event loop.

    def finished():
        runs = {run["key"]: run for run in host.runs() if run["state"] in ("succeeded", "failed")}
        return len(runs) == len(SCHEDULES) and runs

    host.finished = host.wait_for(finished, "all runs")
    host.wait_for(lambda: len(spans(host, "celery")) == 2, "the Celery worker's spans")
    host.close()
    return host


def spans(host, key):
    found = [s for s in lines(host, "spans") if s["attributes"].get("distcron.schedule") == key]
    return sorted(found, key=lambda span: span["attributes"]["distcron.attempt"])


def events(host, key):
    return [e for e in lines(host, "event") if e.get("tags", {}).get("distcron.schedule") == key]


@pytest.mark.parametrize("key", MODES)
def test_job_sees_its_tenant(host, key):
    assert host.finished[key]["result"] == key


@pytest.mark.parametrize("key", MODES)
def test_failed_attempt_is_one_event_in_its_own_scope(host, key):
    (event,) = events(host, key)
    assert event["tags"]["distcron.run_id"] == str(host.finished[key]["id"])
    assert event["transaction"] == SCHEDULES[key]["job"]
    assert "••••" in event["exception"]["values"][-1]["value"]
    crumbs = [each for each in event["breadcrumbs"]["values"] if each.get("category") == "shop"]
    assert [crumb["message"] for crumb in crumbs] == [f"{key} ••••"]


def test_there_are_no_other_job_events_and_each_has_its_own_trace(host):
    sent = [e for e in lines(host, "event") if e.get("logger", "distcron").startswith("distcron")]
    traces = [event["contexts"]["trace"]["trace_id"] for event in sent]
    assert len(traces) == len(set(traces)) == len(SCHEDULES)


@pytest.mark.parametrize("key", MODES)
def test_each_attempt_is_a_root_span(host, key):
    failed, succeeded = spans(host, key)
    assert failed["status"] == {"status_code": "ERROR", "description": "KeyError: '••••'"}
    assert "in flaky" in failed["events"][0]["attributes"]["exception.stacktrace"]
    assert succeeded["status"] == {"status_code": "UNSET"}
    parents = [span["parent_id"] for span in lines(host, "spans")]
    for span in (failed, succeeded):
        assert span["parent_id"] is None
        assert parents.count(span["context"]["span_id"]) == 1


@pytest.mark.parametrize(
    ("key", "error"), [("bad-commit", "IntegrityError"), ("timeout", "RunTimedOut")]
)
def test_failed_commits_and_timeouts_are_reported(host, key, error):
    (span,), (event,) = spans(host, key), events(host, key)
    assert span["attributes"]["error.type"].endswith(error)
    assert event["exception"]["values"][-1]["type"] == error


def test_only_scheduled_runs_of_monitored_schedules_check_in(host):
    attempts = {}
    for check_in in lines(host, "check_in"):
        attempts.setdefault(check_in["check_in_id"], []).append(check_in["status"])
        assert check_in["monitor_slug"] == "billing-scheduled"
        assert (check_in["release"], check_in["environment"]) == ("1", "production")
        assert check_in["monitor_config"] == {
            "schedule": {"type": "interval", "value": 1, "unit": "minute"},
            "timezone": "UTC",
            "checkin_margin": 10,
        }
    assert list(attempts.values()) == [["in_progress", "error"], ["in_progress", "ok"]]


def test_no_secret_is_sent(host):
    assert events(host, "message")[0]["message"] == "using ••••"
    assert [path.name for path in host.path.glob("*.jsonl") if "hunter2" in path.read_text()] == []


def test_output_of_a_failed_process_is_complete(host):
    sql = "SELECT output FROM distcron_attempt WHERE run_id = %s"
    (attempt,) = host.query(sql, [host.finished["own"]["id"]])
    assert attempt["output"].splitlines()[1:] == ["from a descriptor"]


def test_run_page_shows_the_trace_id_of_each_attempt(host):
    output = host.shell("""
        import json
        from django.contrib.auth.models import User
        from django.test import Client
        from distcron_app.models import Run

        client = Client()
        client.force_login(User.objects.create_superuser("admin"))
        pages = {}
        for run in Run.objects.all():
            pages[run.pk] = client.get(run.get_absolute_url()).text
        print(json.dumps(pages))
    """)
    pages = json.loads(output.splitlines()[-1])
    for key, run in host.finished.items():
        ids = [span["context"]["trace_id"].removeprefix("0x") for span in spans(host, key)]
        assert len(set(ids)) == run["attempt"]
        assert all(f"<code>{each}</code>" in pages[str(run["id"])] for each in ids), key
