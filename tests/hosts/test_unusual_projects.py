"""Every page and subcommand works in projects that are valid but unlike ``startproject``."""

import inspect
import json
from pathlib import Path

import pytest

from tests.hosts.environments import Environment
from tests.hosts.web import Document

REQUIREMENTS = ("django-prometheus", "django-click", "PyMySQL", "PyYAML")
UNUSUAL = Environment("unusual", REQUIREMENTS, ("postgres",))
SURVEY = Path(__file__).parent / "sources" / "survey.py"

SETTINGS = """
TIME_ZONE = "Asia/Jakarta"
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
AUTH_USER_MODEL = "shop.Person"
DISTCRON.update(
    MANAGEMENT_COMMANDS=["check", "clearsessions"],
    SHELL_COMMANDS=["/srv/bin/backup.sh"],
    NOTIFY_CHANNELS={"ops": {"mail": ["ops@example.com"]}},
    NOTIFY=["ops"],
    METRICS_CLIENTS=["127.0.0.1"],
)

def remove(*names):
    for items in INSTALLED_APPS, MIDDLEWARE, TEMPLATES[0]["OPTIONS"]["context_processors"]:
        items[:] = [item for item in items if not any(f"contrib.{name}" in item for name in names)]
"""
JOBS = """
from django.db import connection
from distcron_app import job

@job
def invoice_close(batch: int = 1):
    pass

@job
def session():
    connection.ensure_connection()
    driver = connection.connection
    driver.runs = getattr(driver, "runs", 0) + 1
    return driver.runs
"""

STANDARD_USER = """
from django.contrib.auth.models import AbstractUser

class Person(AbstractUser):
    is_staff = is_superuser = True
"""
# Only what Django's admin requires.
PLAIN_USER = """
import uuid
from django.contrib.auth.base_user import AbstractBaseUser
from django.db import models

class Person(AbstractBaseUser):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    handle = models.CharField(max_length=50, unique=True)
    USERNAME_FIELD = "handle"
    is_staff = True

    def has_perm(self, perm, obj=None):
        return True

    def has_module_perms(self, app_label):
        return True
"""
BARE_USER = """
from django.db import models

class Person(models.Model):
    handle = models.CharField(max_length=50, unique=True)
    USERNAME_FIELD, REQUIRED_FIELDS = "handle", []
"""
OWN_AUTHENTICATION = """
from types import SimpleNamespace
from shop.models import Person

def authenticate(get_response):
    def middleware(request):
        person = Person.objects.filter(handle=request.COOKIES.get("person")).first()
        request.user = person or SimpleNamespace(is_authenticated=False)
        return get_response(request)

    return middleware

def sign_in(client, person):
    assert client.get("/cron/?a=1").url == "/accounts/login/?next=/cron/%3Fa%3D1"
    client.cookies["person"] = person.handle
"""
NONCES = """
from django.utils.csp import CSP

SECURE_CSP = {"script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}
MIDDLEWARE += ["django.middleware.csp.ContentSecurityPolicyMiddleware"]
TEMPLATES[0]["OPTIONS"]["context_processors"] += ["django.template.context_processors.csp"]
"""
PROMETHEUS = """
INSTALLED_APPS += ["django_prometheus"]
DATABASES["default"]["ENGINE"] = DATABASES["default"]["ENGINE"].replace("django.", "django_prometheus.")
"""  # noqa: E501
NO_ADMIN_URLS = """
from django.urls import include, path

urlpatterns = [path("cron/", include("distcron_app.urls"))]
"""

PROJECTS = {
    "naive-times-sqlite": {"settings": "USE_TZ = False"},
    "naive-times-postgresql": {"settings": "USE_TZ = False", "database": "postgresql"},
    "naive-times-mysql": {"settings": "USE_TZ = False", "database": "mysql"},
    "no-permissions-mixin": {"user": PLAIN_USER},
    "no-admin": {"settings": 'remove("admin")'},
    "no-auth-app": {
        "user": PLAIN_USER,
        "settings": 'remove("admin", "auth"); MIDDLEWARE += ["shop.auth.authenticate"]',
    },
    "no-contrib-apps": {"user": BARE_USER, "settings": 'remove("")'},
    "prometheus": {"settings": PROMETHEUS, "database": "postgresql"},
    "separate-database": {"separate": "postgresql"},
    "uuid-users-elsewhere": {"user": PLAIN_USER, "database": "postgresql", "separate": "sqlite"},
    "csp-nonces": {"settings": NONCES},
}


def make_project(make_host, *, settings, user=STANDARD_USER, **options):
    files = {
        "shop/models.py": user,
        "shop/auth.py": OWN_AUTHENTICATION,
        "shop/survey.py": SURVEY.read_text(),
        "shop/html.py": f"from html.parser import HTMLParser\n{inspect.getsource(Document)}",
    }
    if "remove(" in settings:
        files["mysite/urls.py"] = NO_ADMIN_URLS
    return make_host(UNUSUAL, settings=SETTINGS + settings, jobs=JOBS, files=files, **options)


@pytest.mark.parametrize("name", PROJECTS)
def test_every_page_and_subcommand_works(make_host, name):
    project = {"settings": ""} | PROJECTS[name]
    host = make_project(make_host, redis=True, **project)
    host.create_schedules(first="shop.invoice_close")
    node = host.start_node("--processes=8")
    assert host.wait_for_runs("first")[0]["state"] == "succeeded"
    assert node.stop() == 0
    assert "Traceback" not in node.output, node.output

    call = "survey('siti')"
    if "shop.auth" in project["settings"]:
        call = "from shop.auth import sign_in; survey('siti', sign_in)"
    report = json.loads(host.shell(f"from shop.survey import survey; {call}").splitlines()[-1])

    assert not report["problems"], "\n".join(report["problems"])
    assert ("distcron:overview" in report["routes"]) is (project.get("user") != BARE_USER)
    has_admin = "remove(" not in project["settings"]
    assert ("admin:distcron_schedule_change" in report["routes"]) is has_admin
    assert "distcron.W005" not in host.manage("check").stderr


def test_without_authentication_the_probes_work_and_the_dashboard_is_closed(make_host):
    host = make_project(make_host, **PROJECTS["no-contrib-apps"])
    codes = host.shell("""
        from django.test import Client

        for path in "live", "ready", "api/runs", "", "runs/":
            print(Client().get(f"/cron/{path}").status_code)
    """)
    assert codes.split() == ["200", "200", "401", "403", "403"]


def test_missing_user_model_is_reported_with_its_remedy(make_host):
    settings = 'remove(""); del AUTH_USER_MODEL'
    host = make_project(make_host, user="", settings=settings, migrate=False)
    for command in ("check", "migrate"):
        assert "(distcron.E003)" in host.manage(command, check=False).stderr


@pytest.mark.parametrize("database", ["postgresql", "mysql"])
def test_connections_of_django_prometheus_are_reused(make_host, database):
    host = make_project(make_host, settings=PROMETHEUS, database=database)
    host.create_schedules(**{f"run-{number}": "shop.session" for number in range(3)})
    host.start_node("--processes=1", "--threads=1")
    assert max(int(run["result"]) for run in host.wait_for_runs(count=3)) > 1


def test_command_without_an_argparse_parser_is_described(make_host):
    command = """
        import djclick as click

        @click.command()
        def command():
            "Greet someone."
    """
    host = make_host(
        UNUSUAL,
        settings='DISTCRON["MANAGEMENT_COMMANDS"] = ["greet"]',
        files={"shop/management/commands/greet.py": command},
        migrate=False,
    )
    summary = host.shell("""
        from distcron_app.jobs.commands.command_parser import describe_command
        print(describe_command("greet")[0])
    """)
    assert summary == "Greet someone."
