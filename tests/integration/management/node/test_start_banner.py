"""The schedules in a node's startup banner."""

import io

import pytest

from distcron_app.management.node.assembly import _print_schedules
from distcron_app.models import Schedule
from distcron_app.scheduler.logging.console import TextConsole
from tests.factories import make_invoice_schedule
from tests.integration.schedulerctl import FAR


@pytest.mark.django_db
def test_banner_lists_invalid_schedules_and_the_next_run() -> None:
    make_invoice_schedule("geo-import", job="geo.jobs.load")
    for key in ("later", "invoice-close"):
        make_invoice_schedule(key)
    Schedule.objects.filter(key="invoice-close").update(next_run_at=FAR)
    Schedule.objects.filter(key="later").update(next_run_at=FAR.replace(year=2091))
    written = io.StringIO()
    _print_schedules(TextConsole(written, time_zone="Asia/Jakarta", colour=False))
    broken, following = written.getvalue().splitlines()
    assert broken.startswith("  ! geo-import: Job 'geo.jobs.load': not registered.")
    assert following.startswith("  next: invoice-close, Sun 01 Jan 2090 07:00 WIB (in ")


@pytest.mark.django_db
def test_banner_says_that_a_run_whose_time_has_passed_is_due_now() -> None:
    make_invoice_schedule()
    Schedule.objects.update(next_run_at=FAR.replace(year=2020))
    written = io.StringIO()
    _print_schedules(TextConsole(written, time_zone="Asia/Jakarta", colour=False))
    assert written.getvalue().endswith(" (due now)\n")
