"""The newest versions of all dependencies that pyproject.toml allows."""

import json
import tomllib
from urllib.request import urlopen

import pytest

from tests.hosts.environments import ROOT, Environment
from tests.hosts.surveys import broken_pages
from tests.services import free_port

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = tuple(sorted(PROJECT["optional-dependencies"]))
NEWEST = Environment("newest-versions", ("celery[redis]",), extras=EXTRAS)
FILES = {
    "mysite/__init__.py": "from .celery import app",
    "mysite/celery.py": """
        import os
        from celery import Celery

        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
        app = Celery("mysite", broker=os.environ["BROKER"])
        app.autodiscover_tasks()
    """,
}
JOBS = """
    from distcron_app import JobContext, job
    from distcron_app.locks.base import schedule_lock_name
    from distcron_app.locks.levels import part_backends

    @job
    def held_in(context: JobContext, level: str):
        name = schedule_lock_name(context.schedule_id)
        return [part for part, backend in part_backends(level).items() if backend.inspect([name])]
"""
CRON = {
    "0/25 * * * *": "01-01 00:25, 01-01 00:50",
    "59/5 9-9 * * *": "01-01 09:59, 01-02 09:59",
    "0 22-1 * * *": "01-01 01:00, 01-01 22:00",
    "0 9 * * sun-mon": "01-03 09:00, 01-04 09:00",
    "0 9 * * 6-7": "01-02 09:00, 01-03 09:00",
    "0 9 L * *": "01-31 09:00, 02-28 09:00",
    "0 9 15W 5,8 *": "05-14 09:00, 08-16 09:00",
    "0 9 * * mon#2": "01-11 09:00, 02-08 09:00",
}
CALENDAR = """BEGIN:VCALENDAR
BEGIN:VEVENT
UID:stocktaking
DTSTART;VALUE=DATE:20270125
RRULE:FREQ=MONTHLY;BYDAY=-1MO;COUNT=2
END:VEVENT
END:VCALENDAR
"""
LEVELS = {"standard": ["redis"], "quorum": ["redlock"], "critical": ["redlock", "database"]}


@pytest.fixture(scope="module")
def host(make_module_host, quorum, redis):
    host = make_module_host(
        NEWEST,
        database="postgresql",
        redis=True,
        settings=quorum,
        jobs=JOBS,
        files=FILES,
        env={"BROKER": redis.url_of(3)},
    )
    host.add_settings("""
        DISTCRON["CELERY_QUEUES"] = ["reports"]
        MIDDLEWARE.insert(1, "whitenoise.middleware.WhiteNoiseMiddleware")
        WHITENOISE_USE_FINDERS = True
    """)
    host.create_schedules(
        **{
            f"{queue}-{level}": {
                "job": "shop.held_in",
                "arguments": {"level": level},
                "queue": queue,
                "lock_level": level,
            }
            for queue in ("default", "reports")
            for level in LEVELS
        }
    )
    yield host
    host.close()


def test_every_lock_level_works_on_a_node_and_in_celery(host):
    options = ("-Q", "reports", "-c", "1", "--without-mingle", "--without-gossip")
    worker = host.spawn("celery", "-A", "mysite", "worker", *options)
    node = host.start_node("--processes=8")

    runs = host.wait_for_runs(count=2 * len(LEVELS))

    for run in runs:
        expected = LEVELS[run["key"].partition("-")[2]]
        assert (run["state"], run["result"]) == ("succeeded", expected), run["error"]
    doctor = json.loads(host.manage("schedulerctl", "doctor", "--json", check=False).stdout)
    locks = [each["level"] for each in doctor["findings"] if each["code"] == "redis.lock"]
    assert locks == ["ok"] * 4
    assert (node.stop(), worker.stop()) == (0, 0)


def test_cron_expressions_and_calendars_give_the_same_dates(host):
    output = host.shell(f"""
        from datetime import UTC, datetime
        from distcron_app.timetable.rules import build
        from distcron_app.timetable.ical import read_ical

        period = datetime(2027, 1, 1, 0, 0, 1, tzinfo=UTC), datetime(2028, 1, 1, tzinfo=UTC)
        for expression in {list(CRON)!r}:
            times = iter(build(kind="cron", cron=expression).between(*period))
            print(*(next(times).strftime("%m-%d %H:%M") for _ in range(2)), sep=", ")
        print(*(event.first for event in read_ical({CALENDAR!r}).events))
    """)
    assert output.splitlines() == [*CRON.values(), "2027-01-25 2027-02-22"]


def test_pages_load(host):
    assert broken_pages(host) == []


def test_gunicorn_and_whitenoise_serve_the_app(host):
    address = f"127.0.0.1:{free_port()}"
    config = ROOT / "project" / "gunicorn.conf.py"
    server = host.spawn("gunicorn", "-c", config, "-b", address, "-w", "1", "mysite.wsgi")
    host.wait_for(lambda: "Listening at" in server.output, "gunicorn")
    for path in ("cron/live", "static/distcron_app/distcron.css"):
        with urlopen(f"http://{address}/{path}", timeout=60) as response:
            assert response.status == 200
