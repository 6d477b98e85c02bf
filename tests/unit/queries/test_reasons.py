"""Stored reasons are translated into the active language."""

from collections.abc import Callable

import pytest
from django.utils import translation

from distcron_app.errors import UnknownJob
from distcron_app.models import Run, Schedule
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.scheduler.housekeeping.sweeper import _auto_pause_reason

COPY = "A copy of “%s”. Change it, then resume it."
STORED: dict[str, Callable[[], str]] = {
    "unknown job": lambda: str(UnknownJob("shop.export")),
    "slip in a name": lambda: str(UnknownJob("shop.exprt", ("shop.export", "shop.import"))),
    "finished": lambda: str(Schedule.EXHAUSTED_REASON),
    "a copy": lambda: translation.gettext(COPY) % "sync-orders",
    "a failure": lambda: _auto_pause_reason(1, Run(error="OSError: no route\nto host")),
    "failures": lambda: _auto_pause_reason(3, Run(error="OSError: no route")),
}


@pytest.mark.parametrize("make", STORED.values(), ids=STORED)
@pytest.mark.parametrize(("writer", "reader"), [("en", "id"), ("id", "en"), ("id", "id")])
def test_scheduler_reasons_are_translated(
    make: Callable[[], str], writer: str, reader: str
) -> None:
    with translation.override(writer):
        stored = make()
    with translation.override(reader):
        assert translate_reason(stored) == make()


@pytest.mark.parametrize("written", ["", "Vendor outage until Monday", "%s", "Job market: closed."])
def test_user_text_is_unchanged(written: str) -> None:
    with translation.override("id"):
        assert translate_reason(written) == written


def test_reasons_stored_by_earlier_releases_are_recognized() -> None:
    finished = translate_reason("No instant of the timetable is left.")
    unknown_job = translate_reason("Pekerjaan 'shop.export': tidak terdaftar.")

    assert finished == Schedule.EXHAUSTED_REASON
    assert unknown_job == str(UnknownJob("shop.export"))
