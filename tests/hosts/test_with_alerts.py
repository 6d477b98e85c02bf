"""A node that cannot start under ``--with`` alerts. Each test waits for a real minute."""

import os
import signal

import pytest

from tests.hosts.with_server import documented_command, get, nodes, start
from tests.receivers import mail_server

FAILING_CHECK = """
    from django.conf import settings
    from django.core import checks

    @checks.register
    def check_payments(**kwargs):
        return [checks.Error(f"The bank refused {settings.BANK_TOKEN} at https://me:pa55@bank")]
"""


@pytest.fixture
def mail():
    with mail_server() as server:
        yield server


@pytest.fixture
def make_alerting_site(make_site, mail, webhook):
    def make(**options):
        host = make_site(**options)
        host.add_settings(f"""
            from django.utils.functional import SimpleLazyObject

            BANK_TOKEN = "t0ps3cret"
            BANK = {{"client": SimpleLazyObject(lambda: 1 / 0)}}
            MAILERS["default"] = {{"OPTIONS": {{"host": "127.0.0.1", "port": {mail.port}}}}}
            DISTCRON["NOTIFY_CHANNELS"] = {{"hook": {{"webhook": "{webhook.url}"}}}}
            DISTCRON["NOTIFY"] = ["ops@example.com", "hook"]
        """)
        return host

    return make


def test_a_failed_check_alerts_without_tables_and_recovers_after_a_deploy(
    make_alerting_site, port, mail, webhook
):
    host = make_alerting_site(migrate=False)
    jobs = (host.path / "shop/jobs.py").read_text()
    host.append("shop/jobs.py", FAILING_CHECK)
    command = [*documented_command("gunicorn", port), "--name=web"]
    parent = start(host, port, *command)
    host.wait_for(lambda: webhook.posts, "the alert")
    assert get(port)
    assert parent.stop() == 0

    host.write("shop/jobs.py", jobs)
    host.manage("migrate")
    start(host, port, *command)
    host.wait_for(lambda: len(webhook.posts) == 2, "the recovery")
    failed, recovered = (post["events"][0] for post in webhook.posts)
    assert (failed["event"], recovered["event"]) == ("node_failed", "node_recovered")
    assert failed["alert"] == recovered["alert"]
    subjects = [message["Subject"] for message in mail.messages]
    assert subjects == ["[distcron] Node web cannot start", "[distcron] Node web recovered"]
    for text in (failed["error"], mail.messages[0].get_content()):
        assert "The bank refused •••• at https://me:••••@bank" in text


def test_a_project_that_no_longer_loads_alerts(make_alerting_site, port, mail, webhook):
    host = make_alerting_site()
    start(host, port, *documented_command("gunicorn", port))
    assert get(port)
    (node,), settings = nodes(host), (host.path / "mysite/settings.py").read_text()
    host.add_settings("raise RuntimeError(f'cannot use {BANK_TOKEN}')")
    os.kill(node, signal.SIGKILL)
    host.wait_for(lambda: webhook.posts, "the alert")
    assert webhook.posts[0]["events"][0]["error"] == "RuntimeError: cannot use ••••"
    assert "RuntimeError: cannot use ••••" in mail.messages[0].get_content()
    host.write("mysite/settings.py", settings)
    host.wait_for(lambda: len(webhook.posts) == 2, "the recovery")
    assert webhook.posts[1]["events"][0]["event"] == "node_recovered"
