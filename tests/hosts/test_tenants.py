"""django-tenants: tasks run in their tenant, whose users cannot reach the shared scheduler."""

import re
from textwrap import dedent

import pytest

from tests.docs import example
from tests.hosts.databases import create_database
from tests.hosts.environments import Environment
from tests.separate_database import GUIDE

TENANTS = Environment("tenants", ("django-tenants", "celery[redis]"), ("postgres",))
SETTINGS = """
ALLOWED_HOSTS = ["*"]
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
MIDDLEWARE.insert(0, "django_tenants.middleware.main.TenantMainMiddleware")
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
TEMPLATES[0]["DIRS"] = [BASE_DIR / "templates"]
TENANT_MODEL, TENANT_DOMAIN_MODEL = "shop.Client", "shop.Domain"
DISTCRON["MANAGEMENT_COMMANDS"] = ["clearsessions"]
{lists}
SHARED_APPS += ["shop", "django.contrib.messages", "django.contrib.staticfiles"]
{changes}
INSTALLED_APPS = list(dict.fromkeys(SHARED_APPS + TENANT_APPS))
"""
MODELS = """
from django_tenants.models import DomainMixin, TenantMixin

class Client(TenantMixin):
    pass

class Domain(DomainMixin):
    pass
"""
URLS = """
from django.apps import apps

second = admin.AdminSite(name="second")
for model in apps.get_app_config("distcron").get_models():
    if admin.site.is_registered(model):
        second.register(model, type(admin.site.get_model_admin(model)))
urlpatterns += [path("second/", second.urls)]
"""
INDEX = """
{% extends "admin/index.html" %}{% load distcron_admin %}
{% block content %}{% cron_tile %}{{ block.super }}{% endblock %}
"""
PRELUDE = """
import re
from django.contrib.auth import get_user_model
from django.core.exceptions import PermissionDenied
from django.db import connection, transaction
from django.test import Client
from distcron_app import cron, schedules
from distcron_app.operations.runs import run_now
from distcron_app.operations.tokens import create_token
from distcron_app.models import ApiToken, AuditEntry, Schedule

User = get_user_model()

def sign_in(schema, name):
    connection.set_schema(schema)
    client = Client(headers={"host": f"{schema}.test"})
    client.force_login(User.objects.get(username=name))
    return client

def add(key, **options):
    arguments = {"command": "clearsessions"}
    job = "distcron.management_command"
    return schedules.create_or_update(key, job, cron("@daily"), arguments=arguments, **options)
"""
ROWS = """
from shop.models import Client as Tenant, Domain

for schema in ("public", "acme"):
    tenant = Tenant(schema_name=schema)
    tenant.save(verbosity=0)
    Domain.objects.create(tenant=tenant, domain=f"{schema}.test")
connection.set_schema_to_public()
root = User.objects.create_superuser("root", password="root")
add("payroll", user=root)
run_now(Schedule.objects.get(), actor="tests", via="cli")
open("token", "w").write(create_token(root, "deploy", actor="tests", via="cli")[1])
connection.set_schema("acme")
for name in ("first", "second"):
    User.objects.create_superuser(name, password=name)
"""
API = """
headers = {"authorization": "Bearer " + open("token").read()}
for schema in ("public", "acme"):
    headers["host"] = f"{schema}.test"
    print(Client().get("/cron/api/schedules", headers=headers).status_code)
"""


def tenant_host(make, changes="", models=""):
    lists = example("docs/reference/host-projects.md", "settings.py with django-tenants")
    host = make(
        TENANTS,
        database="postgresql",
        settings=SETTINGS.format(lists=lists, changes=changes),
        urls=URLS,
        files={"shop/models.py": MODELS + models, "templates/admin/index.html": INDEX},
    )
    shell(host, ROWS)
    return host


def shell(host, code):
    """Run the code and return the words that it prints."""
    return host.shell(PRELUDE + dedent(code)).split()


def run_and_roll_back(host, code):
    """Run the code in a transaction that is rolled back."""
    return shell(host, f"transaction.set_autocommit(False)\n{dedent(code)}")


@pytest.fixture(scope="module")
def host(make_module_host):
    return tenant_host(make_module_host)


def test_every_page_refuses_a_tenants_superuser(host):
    code = """
        from django.urls import get_resolver

        def paths(routes, prefix=""):
            for route in routes:
                path = prefix + str(route.pattern)
                if hasattr(route, "url_patterns"):
                    yield from paths(route.url_patterns, path)
                elif re.match("cron/|(admin|second)/distcron/", path):
                    path = re.sub("<uuid:.*?>", "00000000-0000-0000-0000-000000000000", path)
                    yield "/" + re.sub("<.*?>", "1", path)

        client = sign_in("acme", "first")
        for path in paths(get_resolver().url_patterns):
            for method in (client.get, client.post):
                if method(path).status_code not in (401, 403, 404, 405):
                    print(path)
    """
    answered = {path.rstrip("/").rpartition("/")[2] for path in run_and_roll_back(host, code)}
    assert answered == {"live", "ready", "display", "openapi.json"}


@pytest.mark.parametrize(("schema", "user"), [("public", "root"), ("acme", "first")])
def test_only_the_public_admin_offers_the_scheduler(host, schema, user):
    code = f"""
        client = sign_in({schema!r}, {user!r})
        index = client.get("/admin/").text
        print("distcron-tile" in index, "/distcron/" in index, "payroll" in index)
        print("/distcron/" in client.get("/second/").text)
        search = dict(app_label="distcron", model_name="run", field_name="schedule")
        print("payroll" in client.get("/admin/autocomplete/", search).text)
        for path in ("/admin/distcron/", "/admin/distcron/schedule/", "/cron/schedules/"):
            print(client.get(path).status_code == 200)
    """
    assert shell(host, code) == [str(schema == "public")] * 8


def test_the_faqs_job_visits_each_tenant(host):
    source = example("docs/reference/host-projects.md", "jobs.py with django-tenants")
    code = f"""
        from distcron_app.testing import run_job

        names = {{"__name__": "shop.jobs"}}
        exec({source!r}, names)
        print(run_job(names["count_tenant_users"]) == {{"acme": 2}}, connection.schema_name)
    """
    assert shell(host, code) == ["True", "public"]


def test_a_token_is_valid_only_on_the_public_domain(host):
    assert shell(host, API) == ["200", "401"]


@pytest.mark.parametrize(
    "deletion",
    [
        "User.objects.get(username='first').delete()",
        "User.objects.all().delete()",
        "assert client.post('/admin/auth/user/1/delete/', {'post': 'yes'}).status_code == 302",
    ],
)
def test_deleting_a_tenants_user_keeps_the_public_users_rows(host, deletion):
    code = f"""
        client = sign_in("acme", "second")
        print("deploy" in client.get("/admin/auth/user/1/delete/").text)
        {deletion}
        print(User.objects.filter(pk=1).exists())
        connection.set_schema_to_public()
        print(ApiToken.objects.count(), AuditEntry.objects.filter(user=1).count())
    """
    assert run_and_roll_back(host, code) == ["False", "False", "1", "1"]


def test_deleting_a_public_user_deletes_the_token(host):
    code = """
        User.objects.get().delete()
        print(ApiToken.objects.count(), AuditEntry.objects.exclude(user=None).count())
    """
    assert run_and_roll_back(host, code) == ["0", "0"]


def test_code_in_a_tenant_can_act_but_not_as_its_user(host):
    code = """
        connection.set_schema("acme")
        user = User.objects.get(username="first")
        for call in (
            lambda: add("other", user=user),
            lambda: schedules.pause("payroll", reason="test", user=user),
            lambda: create_token(user, "stolen", actor="tests", via="cli"),
        ):
            try:
                call()
            except PermissionDenied:
                print("refused")
        add("allowed", actor="first")
        print(*sorted(each.key for each in Schedule.objects.filter(state="active")))
    """
    assert run_and_roll_back(host, code) == ["refused"] * 3 + ["allowed", "payroll"]


def test_schedulerctl_refuses_a_tenants_user(host):
    command = "tenant_command schedulerctl pause payroll --reason=test --user=first --schema=acme"
    result = host.manage(*command.split(), check=False)
    assert result.returncode and "public schema" in result.stderr
    assert host.query("SELECT state FROM distcron_schedule") == [{"state": "active"}]


def test_the_models_need_no_migration(host):
    host.manage("makemigrations", "distcron", "--check", "--dry-run")


def test_users_that_exist_only_in_the_public_schema_keep_their_access(make_host):
    host = tenant_host(make_host, 'TENANT_APPS = ["django.contrib.sessions"]')
    assert shell(host, API) == ["200", "200"]
    code = """
        print(sign_in("acme", "root").get("/admin/distcron/schedule/").status_code)
        User.objects.all().delete()
        print(ApiToken.objects.count())
    """
    assert shell(host, code) == ["200", "0"]


def test_shared_users_with_permissions_per_tenant_are_refused(make_host):
    user = "from django.contrib.auth.models import AbstractUser\nclass User(AbstractUser): pass\n"
    host = tenant_host(make_host, 'AUTH_USER_MODEL = "shop.User"', user)
    code = """
        print(sign_in("acme", "root").get("/admin/distcron/schedule/").status_code)
        User.objects.all().delete()
        print(ApiToken.objects.count())
    """
    assert run_and_roll_back(host, code) == ["403", "0"]


def test_a_tenant_with_its_own_tables_keeps_its_own_scheduler(make_host):
    host = tenant_host(make_host, 'TENANT_APPS += ["distcron_app"]')
    code = """
        client = sign_in("acme", "first")
        user = User.objects.get(username="first")
        add("invoices", user=user)
        create_token(user, "own", actor="tests", via="cli")
        page = client.get("/admin/distcron/schedule/").text
        print("invoices" in page, "payroll" in page)
        user.delete()
        print(ApiToken.objects.count())
        connection.set_schema_to_public()
        print(ApiToken.objects.count())
    """
    assert shell(host, code) == ["True", "False", "0", "1"]


def test_a_separate_database_keeps_tenants_users_out(make_host, postgresql):
    host = tenant_host(make_host)
    host.manage("dumpdata", "distcron", "-o", "dump.json")
    host.use_separate_database(create_database(postgresql))
    host.add_settings("""
        DATABASE_ROUTERS += ["django_tenants.routers.TenantSyncRouter"]
        DATABASES["scheduler"]["ENGINE"] = DATABASES["default"]["ENGINE"]
    """)
    host.manage("migrate", "--shared", "--database=scheduler")
    host.manage("loaddata", "--database=scheduler", "dump.json")
    host.shell(example(GUIDE, "python manage.py shell"))
    assert shell(host, API) == ["200", "401"]
    code = """
        for schema in ("acme", "public"):
            connection.set_schema(schema)
            User.objects.all().delete()
            print(ApiToken.objects.count())
    """
    assert shell(host, code) == ["1", "0"]


WHERE = """
from django.core.management import BaseCommand
from django.db import connection

class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("--label", default="none")

    def handle(self, label, **options):
        self.stdout.write(f"<{connection.schema_name} {label}>")
"""
COMMAND_LINES = {
    "tenant_command where --label=a --schema=acme": ["<acme a>"],
    "all_tenants_command where --label=b": ["<acme b>", "<public b>"],
    # These are valid only for call_command().
    "tenant_command --schema=acme where --label=c": ["<acme c>"],
    "all_tenants_command -- where --label=d": ["<acme d>", "<public d>"],
    "all_tenants_command where -- --label=e": ["<acme e>", "<public e>"],
}


def test_imported_tenant_commands_run_in_their_schemas(make_host):
    allow = 'DISTCRON["MANAGEMENT_COMMANDS"] += ["tenant_command", "all_tenants_command"]'
    host = tenant_host(make_host, allow)
    host.write("shop/management/commands/where.py", WHERE)
    host.write(
        "crontab", "".join(f"0 0 29 2 * python manage.py {line}\n" for line in COMMAND_LINES)
    )
    host.manage("schedulerctl", "import-crontab", "crontab", "--timezone=UTC", "--yes")
    rows = host.query("SELECT key FROM distcron_schedule WHERE key <> 'payroll' ORDER BY id")
    for row in rows:
        host.manage("schedulerctl", "run", row["key"])
    host.start_node("--processes=8")

    runs = [host.wait_for_runs(row["key"])[0] for row in rows]
    assert [run["state"] for run in runs] == ["succeeded"] * 5, runs
    found = [sorted(re.findall("<.+>", run["output"])) for run in runs]
    assert sorted(found) == sorted(COMMAND_LINES.values())


TASK_SETTINGS = """
POLICIES = {
    "shop.tasks.flaky": {"max_attempts": 2, "backoff_delays": [0]},
    "shop.tasks.committing": {"delivery": "transactional"},
}
TASKS = {"default": {"BACKEND": "distcron_app.task_backend.Backend"}}
TASKS["default"]["OPTIONS"] = {"POLICIES": POLICIES}
DISTCRON |= {"PROCESSES": 1, "THREADS": 1}
"""
TASKS = """
import os
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.tasks import signals, task

def record(name):
    with open("seen.txt", "a") as file:
        file.write(f"{name} {connection.schema_name} {User.objects.get(pk=1)}\\n")

def finished(task_result, **kwargs):
    task_result.refresh()
    record(f"{task_result.task.name}-finished")

signals.task_finished.connect(finished)

@task
def wander():
    connection.set_schema("acme")

@task
def plain():
    record("plain")

@task(takes_context=True)
def flaky(context):
    record(f"flaky-{context.attempt}")
    1 / (context.attempt // 3)

@task
def committing():
    transaction.on_commit(lambda: record("committing"))

@task
async def parent():
    assert (await User.objects.aget(pk=1)).username == "first"
    assert connection.tenant.pk
    await child.aenqueue()

@task
def child():
    record("child")

@task
def crash():
    os.abort()
"""


@pytest.mark.parametrize(
    "options", [{}, {"CONNECTION_IDLE_SECONDS": 0}, {"CELERY_QUEUES": ["default"]}], ids=str
)
def test_a_task_runs_in_the_tenant_that_enqueued_it(make_host, redis, options):
    host = tenant_host(make_host, f"{TASK_SETTINGS}DISTCRON |= {options}")
    host.write("shop/tasks.py", TASKS)
    if "CELERY_QUEUES" in options:
        app = f"import celery\napp = celery.Celery(broker={redis.url!r})\napp.autodiscover_tasks()"
        host.write("mysite/celery.py", app)
        host.write("mysite/__init__.py", "from .celery import app")
        flags = ("-Q", "default", "--concurrency=1", "--without-mingle", "--without-gossip")
        settings = {"DJANGO_SETTINGS_MODULE": "mysite.settings"}
        host.spawn("celery", "-A", "mysite", "worker", *flags, env=settings)
    code = """
        from django_tenants.utils import schema_context
        from shop.models import Client as Tenant
        from shop.tasks import *

        with Tenant.objects.create(schema_name="gone") as gone:
            plain.enqueue()
        gone.delete(force_drop=True)
        wander.enqueue()
        plain.enqueue()
        with schema_context("acme"):
            for each in (flaky, committing, parent):
                each.enqueue()
    """
    shell(host, code)
    host.start_node()

    def ended(count):
        sql = "SELECT * FROM distcron_run WHERE job LIKE 'task:%%' AND finished_at IS NOT NULL"
        host.wait_for(lambda: len(host.query(sql)) == count, "the tasks")
        return {row["job"].rpartition(".")[2] + " " + row["state"]: row for row in host.query(sql)}

    runs = ended(7)
    assert "'gone' no longer exists" in runs["plain failed"]["error"]
    host.manage("schedulerctl", "retry", str(runs["flaky failed"]["id"]))
    assert "flaky succeeded" in ended(7)
    shell(host, "from shop.tasks import crash\nconnection.set_schema('acme')\ncrash.enqueue()")
    seen = host.path / "seen.txt"
    host.wait_for(lambda: "crash-finished" in seen.read_text(), "the signal of the crash")

    public = ["wander-finished", "plain", "plain-finished"]
    own = ["flaky-1", "flaky-2", "flaky-3", "committing", "child"]
    own += [f"{name}-finished" for name in ("flaky", "committing", "parent", "child", "crash")]
    expected = {f"{name} public root" for name in public} | {f"{name} acme first" for name in own}
    assert set(seen.read_text().splitlines()) == expected
