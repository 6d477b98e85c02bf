"""The banner and ``doctor --deploy`` say if nobody would be alerted."""

import io

import pytest

from distcron_app.checks.doctor import diagnose
from distcron_app.conf import get_config
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.management.node.banner import print_banner
from distcron_app.scheduler.logging.console import TextConsole
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

CODE = "notifications.nobody"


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
