"""The banner and ``doctor --deploy`` say if nobody would be alerted."""

import io

import pytest
from django.contrib.messages import get_messages
from django.core import checks, mail
from django.urls import reverse

from distcron_app.checks.doctor.notifications import check_alerting
from distcron_app.checks.doctor.runner import diagnose, evaluate_messages
from distcron_app.conf import get_config
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.management.node.assembly import print_banner
from distcron_app.scheduler.logging.console import TextConsole
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl
from tests.mail_backends import SETTING, use_backend

pytestmark = pytest.mark.django_db

CODE = "notifications.nobody"
BACKEND_CODE = "notifications.email_backend"
NOTIFY = {"NOTIFY": ["ops@example.com"]}
WEBHOOK = {"NOTIFY_CHANNELS": {"chat": {"webhook": "https://chat.example.com/1"}}}
MAIL = {"NOTIFY_CHANNELS": {"ops": {"mail": ["ops@example.com"]}}}


def banner_lines():
    out = io.StringIO()
    print_banner(TextConsole(out, time_zone="UTC", colour=False), get_config(), MemoryLockBackend())
    return [line for line in out.getvalue().splitlines() if "Nobody is alerted" in line]


@pytest.mark.parametrize(
    ("options", "values", "is_reported"),
    [
        ({}, {}, True),
        ({}, None, True),
        ({"NOTIFY_CHANNELS": {"ops": {"mail": ["ops@example.com"]}}}, {}, True),
        ({"PING_URL": "https://ping.example.com/fleet"}, {}, True),
        ({"NOTIFY": ["ops@example.com"]}, {}, False),
        ({"PING_SCHEDULES": {"invoices": "https://ping.example.com/1"}}, {}, False),
        ({}, {"notify": "ops@example.com"}, False),
        ({}, {"notify": "nobody"}, False),
        ({}, {"state": "paused"}, False),
        ({"ENVIRONMENT": "production"}, {"environments": "staging"}, False),
    ],
)
def test_the_banner_has_one_line(settings, options, values, is_reported):
    use_backend(settings, "smtp")
    settings.DISTCRON = {**settings.DISTCRON, **options}
    if values is not None:
        make_schedule("invoices", **values)
    assert len(banner_lines()) == is_reported


@pytest.mark.tier("ci")
def test_doctor_names_the_schedules_only_with_deploy_and_only_as_advice():
    make_schedule("invoices")
    make_schedule("reports", notify="ops@example.com")

    (finding,) = (each for each in diagnose(deploy=True) if each.code == CODE)

    assert (finding.subject, finding.level, finding.is_advice) == ("invoices", "warning", True)
    assert CODE in [each["code"] for each in ctl("doctor", "--deploy", "--json").data["findings"]]
    assert CODE not in [each.code for each in diagnose()]


@pytest.mark.parametrize(
    ("backend", "is_reported"),
    [
        *((name, True) for name in ("console", "dummy", "filebased", "locmem")),
        ("Captured", True),
        ("Misspelled", True),
        ("Unconfigured", True),
        ("smtp", False),
        ("SentAndPrinted", False),
        ("Service", False),
    ],
)
def test_the_banner_names_an_email_backend_that_delivers_nothing(settings, backend, is_reported):
    settings.DISTCRON = settings.DISTCRON | NOTIFY
    use_backend(settings, backend)
    assert [SETTING in line for line in banner_lines()] == [True] * is_reported


@pytest.mark.parametrize(
    ("options", "values", "is_reported"),
    [
        (MAIL | {"NOTIFY": ["ops"]}, {}, True),
        (MAIL, {"notify": "ops"}, True),
        (WEBHOOK | {"NOTIFY": ["chat"]}, {"notify": "ops@example.com"}, True),
        (WEBHOOK | {"NOTIFY": ["chat"]}, {}, False),
        (MAIL, {"notify": "nobody"}, False),
        ({}, {"notify": "ops@example.com", "state": "paused"}, False),
        ({"ENVIRONMENT": "live"}, {"notify": "ops@example.com", "environments": "test"}, False),
    ],
)
def test_the_backend_matters_only_for_email_recipients(settings, options, values, is_reported):
    settings.DISTCRON = settings.DISTCRON | options
    make_schedule(**values)
    assert any(SETTING in line for line in banner_lines()) == is_reported


@pytest.mark.parametrize(
    ("mailers", "is_reported"),
    [
        ({}, True),
        ({"bulk": {}}, True),
        ({"default": "smtp"}, True),
        ({"default": {}}, True),
        ({"default": {"OPTIONS": {"host": "127.0.0.1", "hots": ""}}}, True),
        ({"default": {"OPTIONS": {"host": "127.0.0.1"}}}, False),
    ],
)
def test_mailers_needs_a_valid_default(settings, mailers, is_reported):
    settings.DISTCRON = settings.DISTCRON | NOTIFY
    use_backend(settings, "smtp")
    settings.MAILERS = mailers
    assert len(banner_lines()) == is_reported


@pytest.mark.filterwarnings("ignore::django.utils.deprecation.RemovedInDjango70Warning")
@pytest.mark.parametrize(("backend", "is_reported"), [("console", True), ("smtp", False)])
def test_email_backend_counts_without_mailers(settings, backend, is_reported):
    settings.DISTCRON = settings.DISTCRON | NOTIFY
    settings.EMAIL_BACKEND = f"django.core.mail.backends.{backend}.EmailBackend"
    settings.EMAIL_HOST = "smtp.example.com"
    del settings.MAILERS
    fixes = [each.fix for each in check_alerting(get_config())]
    assert ["EMAIL_BACKEND" in fix for fix in fixes] == ([True] if is_reported else [])


def test_the_advice_gives_settings_that_work(settings):
    settings.DISTCRON = settings.DISTCRON | NOTIFY
    use_backend(settings, "console")
    (finding,) = check_alerting(get_config())
    advised = {}
    exec(finding.fix.partition(": ")[2], {}, advised)

    for name, value in advised.items():
        setattr(settings, name, value)

    assert mail.mailers.default.host == "smtp.example.com"
    assert check_alerting(get_config()) == []


@pytest.mark.tier("ci")
def test_doctor_reports_the_backend_only_with_deploy_and_only_as_advice(settings):
    settings.DISTCRON = settings.DISTCRON | NOTIFY
    use_backend(settings, "console")
    codes = {BACKEND_CODE, "mail.E001"}

    found = {(each.code, each.level, each.is_advice) for each in diagnose(deploy=True)}

    assert found >= {(code, "warning", True) for code in codes}
    assert SETTING in ctl("doctor", "--deploy").out
    assert codes.isdisjoint(each.code for each in diagnose())


def test_a_check_of_another_app_has_an_area_name():
    (finding,) = evaluate_messages([checks.Warning("Too lax.", id="axes.W001")])
    assert finding.area_name == "axes"


@pytest.mark.parametrize(("backend", "is_reported"), [("locmem", True), ("Service", False)])
def test_a_test_alert_names_the_backend(admin_client, settings, backend, is_reported):
    settings.DISTCRON = settings.DISTCRON | NOTIFY
    use_backend(settings, backend)
    form = {"recipient": "ops@example.com", "idempotency_key": "0123456789"}

    text, document = ctl("test-notify"), ctl("test-notify", "--json")
    response = admin_client.post(reverse("distcron:test_alert"), form)

    assert (text.code, document.code, document.data["messages"][0]["sent"]) == (0, 0, True)
    assert ("✔" not in text.out) == (SETTING in text.error) == is_reported
    assert (SETTING in document.error) == is_reported
    (message,) = get_messages(response.wsgi_request)
    assert (message.level_tag == "warning") == (SETTING in message.message) == is_reported
