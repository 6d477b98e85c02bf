"""What a woken node does, and what follows if it cannot start."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.receivers import webhook_server

SLEEP = ("python", "manage.py", "runscheduler", "--sleep", "--log=json")
COUNTED_CHECK = """
    import sys
    from django.core import checks

    @checks.register
    def count(**kwargs):
        if "runscheduler" in sys.argv:
            with open("checks", "a") as file:
                file.write("x")
        return []
"""
JOB_IN_URLS = """
    from distcron_app import job

    job(lambda: None, name="shop.in_urls")
"""
HANG_ONCE = """
    import os, sys, time

    if "runscheduler" in sys.argv and not os.path.exists("hung"):
        open("hung", "w").close()
        time.sleep(3600)
"""


def test_only_the_start_checks_and_warns_and_a_wake_knows_every_job(make_host):
    host = make_host(jobs=COUNTED_CHECK, urls=JOB_IN_URLS)
    host.env.update(TMPDIR=str(host.path), PAY_MODE="sandbox", TZ="Europe/Riga")
    script = (host.path / "manage.py").read_text()
    host.write("manage.py", f"import os; os.environ['PAY_MODE'] = 'live'\n{script}")
    parent = host.spawn(*SLEEP, "--with=sleep 600")
    host.wait_for(lambda: parent.events("sleeping"), "the sleep")
    assert [event["names"] for event in parent.events("variables_reverted")] == ["PAY_MODE"]
    assert parent.events("ready")[0]["stop_seconds"] == 3570
    # Without site-packages, the parent cannot have imported Django.
    assert "-S" in Path(f"/proc/{parent.pid}/cmdline").read_text().split("\0")

    host.shell("""
        import mysite.urls
        from distcron_app import schedules
        from distcron_app.models import Schedule

        Schedule.objects.create(key="now", name="now", job="shop.in_urls", cron="0 0 1 1 *")
        schedules.run_now("now")
    """)
    assert host.wait_for_runs("now")[0]["state"] == "succeeded"
    assert (host.path / "checks").read_text() == "x"


def test_a_wake_refuses_bad_settings_and_missing_migrations(make_host):
    host = make_host()
    host.env.update(TMPDIR=str(host.path))
    parent = host.spawn(*SLEEP)
    host.wait_for(lambda: parent.events("sleeping"), "the sleep")
    host.add_settings('DISTCRON["DEFAULT_ENVIRONMENTS"] = ["production"]')
    host.shell("from distcron_app.locks.wakeup_pipes import wake_host; wake_host()")
    host.wait_for(lambda: parent.events("node_restarting") or parent.events("started")[1:])
    assert "distcron.E070" in parent.output

    host.shell("""
        from django.db.migrations.recorder import MigrationRecorder

        MigrationRecorder.Migration.objects.filter(app="distcron").latest("name").delete()
    """)
    host.add_settings('DISTCRON["ENVIRONMENT"] = "production"')
    host.wait_for(lambda: "unapplied" in parent.output or parent.events("started")[1:])
    assert len(parent.events("started")) == 1


@pytest.mark.parametrize(
    ("fault", "error"),
    [("import missing_module", "missing_module"), (HANG_ONCE, "not ready after")],
    ids=["broken", "hung"],
)
def test_a_failed_wake_reaches_the_recipient_of_the_due_schedule(make_site, fault, error):
    host = make_site()
    jobs = (host.path / "shop/jobs.py").read_text()
    with webhook_server() as webhook:
        channels = {"hook": {"webhook": webhook.url}}
        host.add_settings(f'DISTCRON["NOTIFY_CHANNELS"] = {channels}')
        parent = host.spawn(*SLEEP)
        host.wait_for(lambda: parent.events("sleeping"), "the first sleep")
        timing = {"kind": "once", "run_at": datetime.now(UTC) + timedelta(seconds=75)}
        host.create_schedules(later={"job": "shop.tick", "notify": "hook", **timing})
        host.wait_for(lambda: parent.events("sleeping")[-1]["reason"] == "schedule", "the sleep")
        host.append("shop/jobs.py", fault)

        def events(name):
            return [
                post["events"][0] for post in webhook.posts if post["events"][0]["event"] == name
            ]

        (alert,) = host.wait_for(lambda: events("node_failed"), "the alert", timeout=300)
        assert error in alert["error"]
        host.write("shop/jobs.py", jobs)
        assert host.wait_for_runs("later")[0]["state"] == "succeeded"
        host.wait_for(lambda: events("node_recovered"), "the recovery")
