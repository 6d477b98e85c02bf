"""Follow "Using a separate database" in a host project."""

import json
import re
from textwrap import dedent
from urllib.parse import urlsplit

import pytest

from tests.docs import code_blocks, example
from tests.hosts.databases import database_settings, database_url, query
from tests.hosts.surveys import doctor_codes, quorum_settings
from tests.receivers import webhook_server
from tests.separate_database import GUIDE, ROUTER
from tests.services.postgres import tool_directory

# The project's database and distcron's.
EVERY_DATABASE = pytest.mark.parametrize(
    ("database", "separate"),
    [
        ("sqlite", "postgresql"),
        ("postgresql", "mariadb"),
        ("mariadb", "mysql"),
        ("mysql", "sqlite"),
    ],
)
ALIASES = ["default", "scheduler"]
JOBS = """
import os
from django.contrib.auth.models import Group
from django.db import transaction
from distcron_app import cron, job
from distcron_app.locks import lock

@job
def write(ctx):
    Group.objects.create(name=f"run {ctx.run_id}")

@job
def hold(ctx):
    with transaction.atomic():
        write(ctx)
        open("holding", "w").close()
        while not os.path.exists("released"):
            ctx.wait(0.05)

@job
def locked(level: str):
    with lock(level, level=level, wait=30):
        pass

@job
def fail():
    raise OSError("no route")

@job
def remind(order_id: int):
    transaction.on_commit(lambda: Group.objects.create(name=f"order {order_id}"))

@job(schedule=cron("0 0 29 2 *"))
def idle():
    pass
"""
PRELUDE = """
import contextlib
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.db import connections, transaction
from django.test import Client
from distcron_app import cron, schedules
from distcron_app.operations import tokens
from distcron_app.models import ApiToken, AuditEntry, Schedule

def add(key, **options):
    return schedules.create_or_update(key, "shop.write", cron("0 0 29 2 *"), **options)

def new_user(name):
    user = User.objects.create_superuser(name)
    return user, tokens.create_token(user, "deploy", actor=name, user=user, via="cli")[1]

def status(token):
    headers = {"authorization": f"Bearer {token}"}
    return Client().get("/cron/api/schedules", headers=headers).status_code

@contextlib.contextmanager
def rolled_back(alias):
    with transaction.atomic(alias):
        yield
        transaction.set_rollback(True, alias)
"""
USERS = """
class Staff(User):
    class Meta:
        app_label, proxy = "shop", True

client = Client()
client.force_login(new_user("root")[0])

def found(words):
    page = client.get("/admin/distcron/apitoken/", {"q": words, "o": 2})
    return [token.user.username for token in page.context_data["cl"].result_list]

for delete in (
    lambda pk: User.objects.get(pk=pk).delete(),
    lambda pk: Staff.objects.filter(pk=pk).delete(),
    lambda pk: client.post(f"/admin/auth/user/{pk}/delete/", {"post": "yes"}),
):
    user, token = new_user("siti")
    entry = AuditEntry.objects.get(user=user)
    assert entry.user == user
    assert found("SIT depl") == ["siti"] and found("siti other") == []
    with rolled_back("scheduler"):
        add("undone", user=user)
    assert LogEntry.objects.filter(user=user).count() == 1
    with rolled_back("default"):
        delete(user.pk)
    assert status(token) == 200
    delete(user.pk)
    entry.refresh_from_db()
    assert (status(token), entry.user, entry.actor, found("")) == (401, None, "siti", ["root"])
"""
# What a later migration does, with the state that migrate would give it. SQLite rebuilds the table.
ALTER_TABLES = """
from django.db import migrations, models
from django.db.migrations.loader import MigrationLoader

state = MigrationLoader(connections["scheduler"]).project_state()
later = migrations.Migration("later", "distcron")
later.operations = [
    migrations.AlterField(model, name, models.CharField(max_length=190))
    for model, name in [("apitoken", "name"), ("auditentry", "actor")]
]
with connections["scheduler"].schema_editor() as editor:
    later.apply(state, editor)
state.apps.get_model("auth", "User").objects.create(username="historical").delete()
"""
NOTE_CONNECTIONS = """
import os
from django.db.backends.signals import connection_created

def note(connection, **kwargs):
    (BASE_DIR / f"opened-{connection.alias}-{os.getpid()}").touch()

connection_created.connect(note)
"""


def shell(host, code):
    return host.shell(PRELUDE + dedent(code))


def count_written_rows(host):
    return len(
        query(host.project_database, "SELECT 1 FROM auth_group WHERE name LIKE %s", ["run%"])
    )


def test_a_node_and_its_job_each_use_their_database(make_host):
    host = make_host(separate="sqlite", jobs=JOBS, settings=NOTE_CONNECTIONS)
    code = """
        user, token = new_user("siti")
        schedules.run_now(add("close").key, user=user)
        print(status(token))
        user.delete()
        print(ApiToken.objects.count())
    """
    assert shell(host, code).split() == ["200", "0"]
    node = host.start_node("--processes=8")
    assert (host.wait_for_runs()[0]["state"], count_written_rows(host), node.stop()) == (
        "succeeded",
        1,
        0,
    )
    opened = [each.name for each in host.path.glob(f"opened-*-{node.pid}")]
    assert opened == [f"opened-scheduler-{node.pid}"]


@EVERY_DATABASE
def test_users_work_after_an_upgrade_and_a_table_rebuild(make_host, database, separate):
    host = make_host(database=database, separate=separate, jobs=JOBS, migrate=False)
    host.manage("migrate")
    host.manage("migrate", "distcron", "0010", "--database=scheduler")
    host.manage("migrate", "--database=scheduler")
    host.manage("makemigrations", "--check", "--dry-run")
    assert (
        "auth_user"
        not in host.manage("sqlmigrate", "distcron", "0001", "--database=scheduler").stdout
    )
    shell(host, ALTER_TABLES + USERS)
    host.manage("migrate", "distcron", "zero", "--database=scheduler")


def test_a_token_that_outlives_its_user_is_refused_and_can_be_revoked(make_host):
    host = make_host(separate="sqlite", jobs=JOBS)
    code = """
        tokens = [new_user(name)[1] for name in ("siti", "budi")]
        with connections["scheduler"].execute_wrapper(lambda *args: 1 / 0):
            User.objects.all().delete()
        assert list(map(status, tokens)) == [401, 401]
        client = Client()
        client.force_login(User.objects.create_superuser("root"))
        entry = AuditEntry.objects.latest("pk")
        for page in ("apitoken/", "apitoken/1/change/", f"auditentry/{entry.pk}/change/"):
            assert client.get(f"/admin/distcron/{page}").status_code == 200
        client.post("/admin/distcron/apitoken/1/delete/", {"post": "yes"})
    """
    shell(host, code)
    (token,) = json.loads(host.manage("schedulerctl", "token", "--json").stdout)["tokens"]
    assert token["user"] == ""
    host.manage("schedulerctl", "token", "revoke", "2")
    assert host.query("SELECT id FROM distcron_apitoken") == []


@EVERY_DATABASE
def test_the_guide_moves_an_installation(request, make_host, database, separate):
    host = make_host(database=database, jobs=JOBS)
    token = shell(host, "print(new_user('siti')[1])")
    if database == "postgresql":
        host.manage("schedulerctl", "partitions", "enable", "--yes")
    host.create_schedules(close="shop.write", broken="shop.fail", gone="shop.idle")
    node = host.start_node("--processes=8")
    host.wait_for_runs(count=3)
    assert node.stop() == 0
    shell(host, "schedules.delete('gone', reason='test')")
    before = json.loads(host.manage("dumpdata", "distcron").stdout)

    setup, dump, load, *_dumps = code_blocks(GUIDE, "sh")
    host.run("sh", "-ec", dump)
    host.use_separate_database(database_url(request, separate))
    host.run("sh", "-ec", load)
    assert json.loads(host.manage("dumpdata", "distcron", "--database=scheduler").stdout) == before
    host.shell(example(GUIDE, "python manage.py shell"))

    host.run("sh", "-ec", setup)
    assert "database.router" not in doctor_codes(host)
    assert "distcron" not in shell(
        host, "print(connections['default'].introspection.table_names())"
    )
    code = f"print(status({token!r})); User.objects.get().delete(); print(ApiToken.objects.count())"
    assert shell(host, code).split() == ["200", "0"]
    host.start_node("--processes=8")
    host.manage("schedulerctl", "run", "close", "--wait")
    old, new = host.runs("close")
    assert new["fencing_token"] > old["fencing_token"]
    assert count_written_rows(host) == 2


@pytest.mark.parametrize(("old", "new"), [("sqlite", "postgresql"), ("postgresql", "mariadb")])
def test_the_guide_dumps_and_loads_both_databases(request, make_host, old, new):
    model = """
        from django.db import models

        class Report(models.Model):
            source = models.ForeignKey("distcron.Schedule", models.DO_NOTHING, db_constraint=False)
    """
    host = make_host(database=old, separate=old, jobs=JOBS)
    host.write("shop/models.py", model)
    host.manage("makemigrations", "shop")
    host.manage("migrate")
    code = """
        from django.contrib.auth.models import Group
        from shop.models import Report

        new_user("gone")[0].delete()  # A gap in the IDs.
        Group.objects.earliest("pk").delete()
        user, token = new_user("siti")
        user.groups.set(Group.objects.all())
        new_user("root")
        schedule = add("close", user=user)
        Report.objects.create(source_id=schedule.pk)
        schedules.run_now("close", user=user)
        print(token)
    """
    token = shell(host, code)

    def contents():
        return [json.loads(host.manage("dumpdata", f"--database={x}").stdout) for x in ALIASES]

    before = contents()
    *_others, dump, load = code_blocks(GUIDE, "sh")
    host.run("sh", "-ec", dump)
    host.use_separate_database(database_url(request, new))
    host.add_settings(f'DATABASES["default"] = {database_settings(database_url(request, new))!r}')
    host.run("sh", "-ec", load)

    assert contents() == before
    code = f"print(tokens.authenticate_token({token!r}).user, status({token!r}))"
    assert shell(host, code).split() == ["siti", "200"]
    host.start_node("--processes=8")
    assert host.wait_for_runs("close")[0]["state"] == "succeeded"


@pytest.mark.parametrize("restored", [["default"], ["scheduler"], ALIASES], ids="-".join)
def test_the_guide_restores_a_backup_and_no_token_changes_hands(make_host, restored):
    host = make_host(database="postgresql", separate="postgresql", jobs=JOBS)
    urls = dict(zip(ALIASES, map(urlsplit, [host.project_database, host.database]), strict=True))
    backup, restore, tokens = (
        code_blocks("docs/reference/backups.md", "sh", start)[0]
        for start in ("pg_dump", "psql", "python manage.py schedulerctl token")
    )
    restore, after_restore = restore.split("python", 1)

    def follow(alias, commands):
        url = urls[alias]
        env = {"PGHOST": url.hostname, "PGPORT": str(url.port), "PGUSER": url.username}
        env["PATH"] = f"{tool_directory()}:{host.env['PATH']}"
        commands = commands.replace("--owner=distcron", f"--owner={url.username}")
        host.run("sh", "-ec", commands.replace("distcron", url.path[1:]), env=env)

    kept, leaver = shell(host, "for name in 'ab': print(new_user(name)[1])").split()
    host.create_schedules(close="shop.write")
    follow("default", backup)
    later = shell(host, "print(new_user('later')[1])")
    follow("scheduler", backup)
    shell(host, "User.objects.get(username='b').delete()")

    for alias in restored:
        follow(alias, restore)
    if "scheduler" in restored:
        host.run("sh", "-ec", f"python{after_restore}")
        assert host.runs("close")[0]["state"] == "cancelled"
    listing, revoke = tokens.splitlines()
    for token in json.loads(host.run("sh", "-ec", f"{listing} --json").stdout)["tokens"]:
        if not token["user"]:
            host.run("sh", "-ec", revoke.replace("7", str(token["id"])))

    code = f"new_user('next'); print(*map(status, {[kept, leaver, later]!r}))"
    assert shell(host, code).split() == [
        "200",
        "200" if restored == ALIASES else "401",
        "401" if "default" in restored else "200",
    ]
    host.start_node("--processes=8")
    host.manage("schedulerctl", "run", "close", "--wait")


def test_on_sqlite_a_long_transaction_holds_up_no_other_run(make_host):
    host = make_host(separate="sqlite", jobs=JOBS)
    nodes = [host.start_node("--processes=8") for _each in range(2)]
    host.create_schedules(long="shop.hold")
    host.wait_for((host.path / "holding").exists, "the transaction")
    host.create_schedules(tick={"job": "shop.idle", "kind": "interval", "interval_seconds": 1})
    # For longer than a node's lease.
    runs = host.wait_for_runs("tick", 20)
    assert {run["state"] for run in runs} == {"succeeded"}
    assert len({run["scheduled_at"] for run in runs}) == len(runs)
    assert count_written_rows(host) == 0
    host.write("released", "")
    assert (host.wait_for_runs("long")[0]["state"], count_written_rows(host)) == ("succeeded", 1)
    assert [node.stop() for node in nodes] == [0, 0]


def test_lock_levels_and_alerts_do_not_need_the_default_database(make_host):
    with quorum_settings() as quorum, webhook_server() as hook:
        host = make_host(separate="postgresql", jobs=JOBS, settings=quorum, redis=True)
        host.add_settings(NOTE_CONNECTIONS)
        host.add_settings(f"""
            DISTCRON.update(NOTIFY=["ops"], NOTIFY_CHANNELS={{"ops": {{"webhook": {hook.url!r}}}}})
            DISTCRON.update(NOTIFY_GATHER_SECONDS=0, LOCK_LEVELS={{"money": ["file", "database"]}})
        """)
        node = host.start_node("--processes=8")
        levels = {
            level: {"job": "shop.locked", "lock_level": level, "arguments": {"level": level}}
            for level in ("standard", "quorum", "critical", "money")
        }
        broken = {"job": "shop.fail", "kind": "interval", "interval_seconds": 1}
        host.create_schedules(broken=broken, **levels)
        assert [host.wait_for_runs(key)[0]["state"] for key in levels] == ["succeeded"] * 4
        host.wait_for(lambda: "OSError" in str(hook.posts), "the alert")
        assert node.stop() == 0
    assert list(host.path.glob("opened-default-*")) == []


def test_guarantees_are_refused_rather_than_weakened(make_host):
    host = make_host(database="postgresql", separate="sqlite", jobs=JOBS)
    code = """
        for options in ({"delivery": "transactional"}, {"lock_level": "critical"}):
            try:
                add("new", **options)
            except ValidationError as error:
                print(*error.message_dict)
    """
    assert shell(host, code).split() == ["delivery", "lock_level"]
    host.create_schedules(
        critical="shop.write",
        stored={"job": "shop.write", "delivery": "transactional"},
    )
    host.query("UPDATE distcron_schedule SET lock_level = 'critical' WHERE key = 'critical'")
    node = host.start_node("--processes=8")
    (run,) = host.wait_for_runs("stored")
    assert (run["state"], node.stop(), count_written_rows(host)) == ("failed", 0, 0)
    assert "together with its outcome in 'scheduler'" in str(run)
    assert {"schedules.delivery", "schedules.level"} <= doctor_codes(host)
    host.add_settings('DISTCRON["LOCK_DATABASE"] = "default"')
    assert shell(host, code).split() == ["delivery"]


@pytest.mark.parametrize(
    "mistake",
    ["class DistcronRouter: pass", ROUTER.replace('"distcron"', '"distcron_app"')],
    ids=["no-routing", "wrong-label"],
)
def test_the_doctor_finds_a_database_that_was_migrated_too_early(make_host, mistake):
    host = make_host(separate="sqlite", migrate=False)
    host.write("mysite/routers.py", mistake)
    host.manage("migrate", "--database=scheduler")
    host.write("mysite/routers.py", ROUTER)
    assert "database.router" in doctor_codes(host)


def test_messages_name_the_database(make_host):
    host = make_host(separate="sqlite", jobs=JOBS, migrate=False)
    for command in ("migrate", "runscheduler", "schedulerctl list", "schedulerctl doctor"):
        result = host.manage(*command.split(), check=False)
        assert "manage.py migrate --database scheduler" in result.stdout + result.stderr, command
    output = host.manage("migrate", "--database=scheduler").stdout
    assert "Schedules in code" in output and "Also run" not in output
    assert len(query(host.project_database, "SELECT id FROM auth_group")) == 2
    host.append("mysite/routers.py", "DistcronRouter.allow_migrate = lambda *args, **hints: False")
    assert re.search("E040.*allow_migrate", host.manage("check", check=False).stderr)


def test_a_foreign_key_cannot_cross_databases(make_host):
    host = make_host(separate="sqlite", jobs=JOBS)
    model = """
        from django.db import models

        class Report(models.Model):
            schedule = models.ForeignKey("distcron.Schedule", {})
    """
    for options in ("models.DO_NOTHING", "models.CASCADE, db_constraint=False"):
        host.write("shop/models.py", model.format(options))
        assert "shop.Report.schedule: (distcron.E041)" in host.manage("check", check=False).stderr
    host.write("shop/models.py", model.format("models.DO_NOTHING, db_constraint=False"))
    host.manage("makemigrations", "shop")
    host.manage("migrate")
    code = """
        from shop.models import Report

        print(Report.objects.create(schedule_id=add("close").pk).schedule.key)
        schedules.delete("close", reason="test")
        print(Schedule.objects.filter(key="close").count())
    """
    assert shell(host, code).split() == ["close", "0"]


def test_the_projects_proxy_must_follow_its_model(make_host):
    proxy = """
        from distcron_app.models import Schedule

        class Digest(Schedule):
            class Meta:
                proxy = True
    """
    host = make_host(separate="sqlite", jobs=JOBS, files={"shop/models.py": proxy})
    assert host.shell("from shop.models import Digest; print(Digest.objects.count())") == "1"
    host.write("mysite/routers.py", re.sub(".*concrete_model.*", "", ROUTER))
    assert re.search("E040.*splits", host.manage("check", check=False).stderr)


PROJECT_TESTS = """
from datetime import UTC, datetime, timedelta
from django.contrib.auth.models import Group, User
from django.db import transaction
from django.test import TestCase, TransactionTestCase
from distcron_app.testing import frozen_clock, run_due, run_job, run_until
from shop.orders import remind_later

class WithoutSchedules(TestCase):
    def test_job_and_user(self):
        run_job("shop.remind", {"order_id": 1})
        Group.objects.get(name="order 1")
        User.objects.create().delete()

class Wrapped(TestCase):
    databases = {"default", "scheduler"}

    def test_reminder(self):
        with frozen_clock(datetime(2030, 1, 1, tzinfo=UTC)):
            with self.captureOnCommitCallbacks(execute=True):
                remind_later(2)
            assert run_due() == []
            (run,) = run_until(timedelta(days=2), raise_errors=True)
        assert run.started_at == datetime(2030, 1, 2, tzinfo=UTC)
        Group.objects.get(name="order 2")

class Committed(TransactionTestCase):
    databases = {"default", "scheduler"}

    def test_rollback(self):
        for order_id in (3, 4):
            with transaction.atomic():
                remind_later(order_id)
                transaction.set_rollback(order_id == 3)
        run_until(timedelta(days=2), raise_errors=True)
        assert Group.objects.get(name__startswith="order").name == "order 4"
"""


@pytest.mark.parametrize("separate", ["sqlite", "postgresql"])
def test_the_helpers_work_in_the_projects_tests(make_host, separate):
    files = {"shop/tests.py": PROJECT_TESTS, "shop/orders.py": example(GUIDE, "shop/orders.py")}
    host = make_host(separate=separate, jobs=JOBS, files=files, migrate=False)
    assert "Ran 3 tests" in host.manage("test").stderr
    assert "Ran 1 test" in host.manage("test", "shop.tests.WithoutSchedules").stderr
