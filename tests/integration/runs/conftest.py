import pytest

from distcron_app.models import Schedule
from distcron_app.testing import frozen_clock
from tests.code import Code
from tests.integration.runs.public_jobs import NINE, SECOND


@pytest.fixture(autouse=True)
def clock(db, monkeypatch):
    """Stop the clock a second before NINE, in a project without jobs or schedules of its own."""
    Code(monkeypatch)
    Schedule.objects.all().delete()
    with frozen_clock(NINE - SECOND) as frozen:
        yield frozen
