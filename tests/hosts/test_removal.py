"""Follow "Removing distcron", and compare the result with a project that never had it."""

import json

import pytest
import redis as redis_py

from tests.docs import code_blocks, example
from tests.services.redis import redis_server

PAGE = "docs/how-to/removing.md"
UNINSTALLED = """
INSTALLED_APPS.remove("distcron_app")
del DISTCRON
ROOT_URLCONF = "mysite.plain_urls"
"""
JOBS = """
from distcron_app import job

@job
def close():
    print("closed")
"""
ADMIN_EDIT = """
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.auth.models import Group, User
from distcron_app.models import Schedule

user = User.objects.create_superuser("operator")
user.groups.add(Group.objects.get(name="Cron operator"))
LogEntry.objects.log_actions(user.pk, Schedule.objects.all(), CHANGE)
"""
KILLED_WITH_A_LOCK = """
import os
from distcron_app.locks import lock

with lock("report"):
    os._exit(0)
"""
POSTGRESQL_OBJECTS = """
SELECT relname AS name FROM pg_class WHERE relnamespace = 'public'::regnamespace
UNION SELECT proname FROM pg_proc WHERE pronamespace = 'public'::regnamespace
UNION SELECT typname FROM pg_type WHERE typnamespace = 'public'::regnamespace
UNION SELECT extname FROM pg_extension
"""
OBJECTS = {
    "sqlite": "SELECT name FROM sqlite_master",
    "postgresql": POSTGRESQL_OBJECTS,
    "mysql": "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()",
}
ROWS = (
    "SELECT app, name FROM django_migrations",
    "SELECT app_label, model FROM django_content_type",
    "SELECT codename FROM auth_permission",
    "SELECT name FROM auth_group",
    "SELECT object_repr FROM django_admin_log",
)


def contents(host, database):
    return [sorted(map(str, host.query(sql))) for sql in (OBJECTS[database], *ROWS)]


@pytest.mark.parametrize("database", OBJECTS)
def test_nothing_is_left_behind(make_host, database):
    export, migrate, _uninstall, delete_keys = code_blocks(PAGE, "sh")
    files = {"mysite/plain_urls.py": "urlpatterns = []"}
    never = make_host(database=database, settings=UNINSTALLED, files=files)
    with redis_server() as server:
        settings = f"DISTCRON = {{'REDIS_URL': {server.url!r}}}"
        host = make_host(database=database, settings=settings, files=files, jobs=JOBS)
        if database == "postgresql":
            host.manage("schedulerctl", "partitions", "enable", "--by=day", "--yes")
        host.manage("schedulerctl", "add", "close", "shop.close", "* * * * *")
        host.shell(ADMIN_EDIT)
        host.manage("schedulerctl", "pause", "close", "--user=operator", "--reason=Checking")
        host.manage("schedulerctl", "resume", "close")
        node = host.start_node()
        host.manage("schedulerctl", "run", "close", "--wait", check=False)
        host.wait_for_runs("close")
        node.stop()
        host.shell(KILLED_WITH_A_LOCK)
        client = redis_py.Redis.from_url(server.url)
        assert client.keys()

        host.run("sh", "-ec", export + migrate)
        host.add_settings(UNINSTALLED)
        (host.path / "shop/jobs.py").unlink()
        host.shell(example(PAGE, "python manage.py shell"))
        host.run("sh", "-ec", delete_keys.replace("redis-cli", f"redis-cli -u {server.url}"))
        assert client.keys() == []
        client.close()

    assert json.loads((host.path / "schedules.json").read_text())["schedules"][0]["key"] == "close"
    assert contents(host, database) == contents(never, database)
    host.shell("from django.contrib.auth.models import User; User.objects.get().delete()")
