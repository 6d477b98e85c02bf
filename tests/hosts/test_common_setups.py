"""The same workflow, from the admin form to the run history, under popular project settings."""

import json
import re
from dataclasses import dataclass, field

import pytest

from tests.hosts.environments import Environment
from tests.hosts.web import (
    GUNICORN,
    PASSWORD,
    RUNSERVER,
    UVICORN,
    Browser,
    Document,
    create_admin,
    serve,
)

LIBRARIES = Environment(
    "libraries",
    (
        "django-auditlog",
        "django-cachalot",
        "django-cacheops",
        "django-csp",
        "django-debug-toolbar",
        "django-extensions",
        "django-otp",
        "django-prometheus",
        "django-structlog",
        "gevent",
        "jinja2",
        "uvicorn",
    ),
    extras=("postgres", "server"),
)

JOBS = """
    import structlog
    from django.contrib.auth.models import User
    from distcron_app import job

    @job
    def count_users():
        structlog.get_logger("shop").warning("counting", table="users")
        return User.objects.count()
"""

GEVENT_JOBS = """
    import subprocess
    import time

    @job
    def sleeps():
        time.sleep(600)

    @job
    def computes():
        while True:
            pass

    @job
    def echoes():
        subprocess.run(["echo", "hello"])
"""

# Logs errors of requests, which Django otherwise only emails.
LOGGING = """
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"console": {"class": "logging.StreamHandler"}},
        "root": {"handlers": ["console"]},
    }
"""

SECTIONS = ("schedules", "runs", "failures", "queue", "timeline", "calendar", "forecast")
SECTIONS += ("nodes", "locks", "health", "notifications", "audit")


@dataclass
class Site:
    """A host with a node and a web server, after one schedule has run three times."""

    host: object
    browser: Browser
    token: str
    pages: dict = field(default_factory=dict)


@pytest.fixture
def run_workflow(make_host, redis):
    def run(settings, *, server=GUNICORN, script_name="", prefix="", jobs=JOBS, **options):
        host = make_host(
            LIBRARIES,
            database="postgresql",
            redis=True,
            migrate=False,
            settings=LOGGING,
            jobs=jobs,
            **options,
        )
        host.add_settings(f'CACHE_URL = "{redis.url_of(5)}"')
        host.add_settings(settings)
        host.manage("migrate")
        # Ids long enough to get a thousand separator.
        for table in ("schedule", "run", "auditentry"):
            host.query(f"ALTER TABLE distcron_{table} ALTER id RESTART WITH 7654001")
        token = create_admin(host)
        base = serve(host, server, env={"SCRIPT_NAME": script_name})
        site = Site(host, Browser(base + script_name + prefix), token)
        node = host.start_node("--processes=8")
        site.browser.log_in()
        schedule_and_run(site)
        read_history(site)
        assert node.stop() == 0, node.output
        for process in host.processes:
            assert "Traceback" not in process.output
        return site

    return run


def schedule_and_run(site):
    host, browser = site.host, site.browser
    # A cache would keep serving this empty list.
    assert json.loads(browser.get("cron/api/runs", site.token))["runs"] == []
    browser.add_schedule(
        "users", "shop.count_users", 1, max_runs=2, overlap="queue_all", misfire="run_all"
    )
    host.wait_for_runs("users", 2)
    browser.submit("cron/schedules/7654001/run/", idempotency_key="a-manual-run")
    runs = host.wait_for_runs("users", 3)
    assert [(run["state"], run["result"]) for run in runs] == [("succeeded", 1)] * 3
    assert [run["output"].count("counting") for run in runs] == [1] * 3


def read_history(site):
    for runs in (
        site.browser.get("cron/api/runs", site.token),
        site.browser.get("cron/runs/export.json"),
    ):
        assert [run["state"] for run in json.loads(runs)["runs"]] == ["succeeded"] * 3
    paths = ["cron/", "cron/schedules/7654001/", "cron/runs/7654001/"]
    paths += [f"cron/{name}/" for name in SECTIONS]
    paths += [f"admin/distcron/{name}/" for name in ("dashboard", "schedule", "run", "node")]
    paths += [f"admin/distcron/{name}/7654001/change/" for name in ("schedule", "run")]
    site.pages = {path: site.browser.get(path) for path in paths}
    assert "counting" in site.pages["cron/runs/7654001/"]


CACHALOT = """
    INSTALLED_APPS.insert(0, "cachalot")
    CACHES = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": CACHE_URL}}
    CACHALOT_UNCACHABLE_APPS = ["sessions"]
"""
CACHEOPS = """
    INSTALLED_APPS.insert(0, "cacheops")
    CACHEOPS_REDIS = CACHE_URL
    CACHEOPS = {"*.*": {"ops": "all", "timeout": 3600}, "sessions.*": None}
"""


@pytest.mark.parametrize("cache", [CACHALOT, CACHEOPS], ids=["cachalot", "cacheops"])
def test_query_cache_applies_only_to_the_hosts_models(run_workflow, cache):
    site = run_workflow(cache)
    cached = site.host.shell("""
        from django.apps import apps
        from django.db import connection
        from django.test.utils import CaptureQueriesContext

        for name in "auth.User", "sessions.Session", "distcron.Node", "distcron.ApiToken":
            list(apps.get_model(name).objects.all())
            with CaptureQueriesContext(connection) as queries:
                list(apps.get_model(name).objects.all())
            if not queries:
                print(name)
    """)
    assert cached == "auth.User"


def test_structlog_prometheus_and_auditlog(run_workflow):
    site = run_workflow(
        """
        import structlog

        INSTALLED_APPS += ["auditlog", "django_prometheus", "django_structlog"]
        AUDITLOG_INCLUDE_ALL_MODELS = True
        DATABASES["default"]["ENGINE"] = "django_prometheus.db.backends.postgresql"
        MIDDLEWARE += [
            "django_structlog.middlewares.RequestMiddleware",
            "auditlog.middleware.AuditlogMiddleware",
        ]
        LOGGING["handlers"]["console"]["formatter"] = "json"
        LOGGING["formatters"] = {"json": {
            "()": structlog.stdlib.ProcessorFormatter,
            "processor": structlog.processors.JSONRenderer(),
        }}
        structlog.configure(
            processors=[
                structlog.contextvars.merge_contextvars,
                structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
            ],
            logger_factory=structlog.stdlib.LoggerFactory(),
            cache_logger_on_first_use=True,
        )
        """,
        urls='urlpatterns += [path("", include("django_prometheus.urls"))]',
    )
    assert (
        site.host.processes[-1].events("counting") == [{"event": "counting", "table": "users"}] * 3
    )
    assert "django_db_execute_total{" in site.browser.get("metrics")
    site.browser.submit("admin/distcron/schedule/7654001/change/", name="Renamed")
    entries = site.host.query("SELECT changes FROM auditlog_logentry")
    assert ["users", "Renamed"] in [entry["changes"].get("name") for entry in entries]
    site.browser.submit("admin/distcron/schedule/act/delete/?ids=7654001", reason="unused")
    assert [run["key"] for run in site.host.runs()] == [None] * 3


def test_debug_toolbar_and_a_django_extensions_jobs_package(run_workflow):
    site = run_workflow(
        """
        DEBUG = True
        INTERNAL_IPS = ["127.0.0.1"]
        INSTALLED_APPS += ["debug_toolbar", "django_extensions"]
        MIDDLEWARE.insert(0, "debug_toolbar.middleware.DebugToolbarMiddleware")
        """,
        urls='urlpatterns += [path("__debug__/", include("debug_toolbar.urls"))]',
        server=RUNSERVER,
        jobs="",
        files={
            "shop/jobs/__init__.py": JOBS,
            "shop/jobs/daily/__init__.py": "",
            "shop/jobs/daily/tidy.py": """
                from django_extensions.management.jobs import DailyJob

                class Job(DailyJob):
                    def execute(self):
                        print("tidied")
            """,
        },
    )
    assert "djDebug" in site.pages["cron/"]
    assert "tidied" in site.host.manage("runjob", "tidy").stdout


def test_localized_site_under_a_script_prefix_with_jinja2_first(run_workflow):
    site = run_workflow(
        """
        LANGUAGE_CODE = "de"
        TIME_ZONE = "Europe/Berlin"
        USE_THOUSAND_SEPARATOR = True
        MIDDLEWARE.insert(2, "django.middleware.locale.LocaleMiddleware")
        TEMPLATES.insert(0, {"BACKEND": "django.template.backends.jinja2.Jinja2", "APP_DIRS": True})
        """,
        urls="""
            from django.conf.urls.i18n import i18n_patterns
            urlpatterns = i18n_patterns(*urlpatterns)
        """,
        script_name="/ops",
        prefix="/de",
    )
    wrong = {
        (path, name, value)
        for path, text in site.pages.items()
        for element in Document(text).elements
        for name, value in element.items()
        if name not in ("title", "aria-label")
        and re.search(r"7\.654\.0|^/(?!ops$|ops/de/|(ops/)?static/)\w", value or "")
    }
    assert not wrong


def test_gevent_workers_and_monkey_patching(run_workflow):
    site = run_workflow(
        "",
        server=f"{GUNICORN} --worker-class=gevent",
        files={
            "manage.py": """
            from gevent import monkey
            monkey.patch_all()

            import os
            from django.core.management import execute_from_command_line

            if __name__ == "__main__":
                os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
                execute_from_command_line()
        """
        },
    )
    host = site.host
    assert "Using worker: gevent" in host.processes[0].output

    host.append("shop/jobs.py", GEVENT_JOBS)
    limits = {"run_timeout_seconds": 1, "kill_grace_seconds": 2}
    host.create_schedules(
        sleeps={"job": "shop.sleeps", **limits},
        computes={"job": "shop.computes", **limits},
        echoes="shop.echoes",
    )
    node = host.start_node()
    for key in ("sleeps", "computes"):
        assert host.wait_for_runs(key)[0]["reason"] == "timeout"
    assert host.wait_for_runs("echoes")[0]["output"] == "hello\n"
    assert (node.stop(), node.events("worker_died")) == (0, [])


def test_asgi_with_a_site_wide_cache_and_a_strict_csp(run_workflow):
    site = run_workflow(
        """
        CONTENT_SECURITY_POLICY = {"DIRECTIVES": {"default-src": ["'self'"]}}
        MIDDLEWARE = [
            "django.middleware.cache.UpdateCacheMiddleware",
            *MIDDLEWARE,
            "csp.middleware.CSPMiddleware",
            "django.middleware.cache.FetchFromCacheMiddleware",
        ]
        """,
        server=UVICORN,
    )
    assert len(site.browser.get("cron/runs/export.csv").splitlines()) == 4
    assert "synchronous iterators" not in site.host.processes[0].output
    for text in site.pages.values():
        assert not re.search(r"<style|<script>| style=\"| on[a-z]+=\"", text)
    assert Browser(site.browser.base[:-1]).open("cron/api/runs").status == 401
    site.browser.get("cron/ready")
    site.host.query("DELETE FROM django_migrations WHERE app = 'distcron'")
    assert site.browser.open("cron/ready").status == 503


def test_dashboard_in_a_two_factor_admin_requires_the_second_factor(make_host):
    host = make_host(
        LIBRARIES,
        settings="""
            INSTALLED_APPS += ["django_otp", "django_otp.plugins.otp_static"]
            MIDDLEWARE += ["django_otp.middleware.OTPMiddleware"]
            LOGIN_REDIRECT_URL = "/admin/distcron/dashboard/"
        """,
        urls="""
            from django.contrib.auth.views import LoginView
            from django_otp.admin import OTPAdminSite

            admin.site.__class__ = OTPAdminSite
            urlpatterns = [
                path("admin/", admin.site.urls),
                path("login/", LoginView.as_view(template_name="admin/login.html")),
            ]
        """,
    )
    create_admin(host)
    host.manage("addstatictoken", "admin", "--token=123456")
    browser = Browser(serve(host))

    response = browser.submit("login/", username="admin", password=PASSWORD)
    assert "/admin/login/?next=" in response.url

    browser.log_in(otp_token="123456", otp_device="otp_static.staticdevice/1")
    assert "Overview" in browser.get("admin/distcron/dashboard/")


def test_unrelated_jobs_module_can_be_excluded(make_host):
    host = make_host(LIBRARIES, jobs="import only_installed_on_workers", migrate=False)
    result = host.manage("check", check=False)
    assert "No module named 'only_installed_on_workers'" in result.stderr
    assert "add 'shop' to DISTCRON['AUTODISCOVER_EXCLUDE']" in result.stderr

    host.add_settings('DISTCRON["AUTODISCOVER_EXCLUDE"] = ["shop"]')
    assert host.manage("check", check=False).returncode == 0
