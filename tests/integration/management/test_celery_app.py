"""The choice among several Celery apps, and how the banner and ``doctor`` report it."""

import io
import json
import sys
import types
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery import Celery
from django.core.checks import run_checks

from distcron_app.conf import get_config
from distcron_app.jobs.sending.celery_app import project_app
from distcron_app.locks.levels import get_backend
from distcron_app.management.node.assembly import print_banner
from distcron_app.scheduler.celery.broker import Broker
from distcron_app.scheduler.logging.console import JsonConsole
from tests.celery_apps import forget_celery_apps
from tests.integration.schedulerctl import ctl


@pytest.fixture(autouse=True)
def _isolated(monkeypatch, settings):
    forget_celery_apps(monkeypatch)
    monkeypatch.setattr(sys, "path", list(sys.path))  # Celery's Django integration adds to it
    settings.DISTCRON = settings.DISTCRON | {"CELERY_TASKS": ["shop.*"]}


def from_settings(name="shop"):
    app = Celery(name)
    app.config_from_object("django.conf:settings", namespace="CELERY")
    return app


def choices():
    """Return the apps that sending and dispatching use, in this thread and in another."""
    with ThreadPoolExecutor(1) as pool:
        others = pool.submit(lambda: {project_app(), Broker()._app}).result()
    return others | {project_app(), Broker()._app}


def findings():
    found = ctl("doctor", "--json").data["findings"]
    return {each["code"]: each for each in found if each["area"] == "celery"}


@pytest.mark.parametrize("order", [1, -1])
def test_the_app_that_the_settings_configure_is_used_in_every_thread(settings, order):
    settings.CELERY_BROKER_URL = "memory://ours"
    makers = [from_settings, lambda: Celery("billing", broker="memory://theirs")]
    ours, _theirs = [make() for make in makers[::order]][::order]
    assert choices() == {ours}


def test_an_app_with_a_broker_is_preferred_to_an_unconfigured_one():
    apps = [from_settings(), Celery("tasks", broker="memory://"), Celery("unused")]
    assert choices() == {apps[1]}


def test_the_oldest_of_equal_apps_is_used():
    apps = [Celery(name, broker="memory://") for name in ("shop", "billing")]
    assert choices() == {apps[0]}


def test_importing_the_tasks_does_not_set_django_up_again(monkeypatch):
    calls, app = [], Celery("shop", broker="memory://")
    monkeypatch.setattr("django.setup", lambda: calls.append("setup"))
    monkeypatch.setenv("CELERY_SKIP_CHECKS", "1")
    assert (project_app(), calls) == (app, [])
    app.loader.import_default_modules()  # as a worker does
    assert "setup" in calls


def test_a_later_app_does_not_replace_the_choice(settings):
    first = Celery("first", broker="memory://first")
    assert project_app() is first
    settings.CELERY_BROKER_URL = "memory://later"
    later = from_settings()
    assert later not in choices()


@pytest.mark.parametrize("path", ["site", "site.celery", "site.celery:app", "site.celery.app"])
def test_the_setting_accepts_what_celery_accepts(settings, monkeypatch, path):
    apps = [Celery(name, broker="memory://") for name in ("first", "named", "last")]
    package, module = types.ModuleType("mysite"), types.ModuleType("mysite.celery")
    package.__path__, package.celery, module.app = ["mysite"], module, apps[1]
    for each in (package, module):
        monkeypatch.setitem(sys.modules, each.__name__, each)
    settings.DISTCRON = settings.DISTCRON | {"CELERY_APP": f"my{path}"}
    assert choices() == {apps[1]}


@pytest.mark.parametrize("path", ["no_such_site", "json", "json:app", "json:loads", ":", ".x", " "])
def test_a_system_check_reports_a_wrong_setting(settings, path):
    settings.DISTCRON = settings.DISTCRON | {"CELERY_APP": path}
    (error,) = [each for each in run_checks(tags=["distcron"]) if each.id == "distcron.E051"]
    assert "CELERY_APP" in error.msg


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("amqp://key:secret@mq.invalid:5672/shop", "amqp://mq.invalid:5672/shop"),
        ("redis://cache.invalid/1?password=secret", "redis://cache.invalid/1"),
        ("redis://cache.invalid/1?password=a@secret", "redis://"),
        ("sqs://key:se/c;r@et@", "sqs://"),
        (
            "amqp://u:secret@a.invalid;amqp://u:secret@b.invalid",
            "amqp://a.invalid;amqp://b.invalid",
        ),
        (["amqp://u:secret@a.invalid", "amqp://b.invalid"], "amqp://a.invalid;amqp://b.invalid"),
    ],
    ids=range(6),
)
def test_the_banner_shows_the_app_and_broker_without_credentials(url, shown):
    apps = [Celery("shop", broker=url), Celery("billing", broker="memory://")]
    stream = io.StringIO()
    print_banner(JsonConsole(stream), get_config(), get_backend())
    events = {each["event"]: each for each in map(json.loads, stream.getvalue().splitlines())}
    assert events["ready"]["celery"] == f"app {apps[0].main} · broker {shown}"
    assert events["celery_problem"]["code"] == "celery.several"


@pytest.mark.tier("ci")
@pytest.mark.django_db
def test_doctor_warns_about_no_app_no_broker_and_several_apps(settings):
    def warnings():
        return {code for code, each in findings().items() if each["level"] != "ok"}

    assert warnings() == {"celery.app"}
    apps = [Celery("shop")]
    assert warnings() == {"celery.broker"}
    apps[0].conf.broker_url = "memory://"
    assert (warnings(), findings()["celery.broker"]["text"]) == (set(), "broker memory://")
    apps.append(Celery("billing", broker="memory://"))
    assert warnings() == {"celery.several"}
    settings.DISTCRON = settings.DISTCRON | {"CELERY_TASKS": []}
    assert not findings()
