"""The values of ordinary model fields as job arguments."""

import dataclasses
from datetime import UTC, date, datetime, time, timedelta
from uuid import UUID

import pytest
from django.http import QueryDict
from django.utils import translation
from django.utils.translation import gettext_lazy

from distcron_app import cron, job, schedules
from distcron_app.errors import InvalidArguments
from distcron_app.forms.arguments import build_panel, merge_inputs
from distcron_app.jobs import registry
from distcron_app.jobs.concurrency_keys import render_key
from distcron_app.models import Schedule
from distcron_app.testing import frozen_clock, run_due, run_job, run_until
from distcron_app.transfer.other_schedulers.calls import UnsupportedRow, job_columns
from tests.code import Code
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

PK = UUID("5f0c2a4e-7c1b-4b57-9d43-0e6a2f1c8b90")
VALUES = {
    "pk": PK,
    "at": time(8, 30, 0, 123456),
    "every": timedelta(days=-1, hours=2, microseconds=1),
}
TEXTS = {"pk": str(PK), "at": "08:30:00.123456", "every": "-P0DT21H59M59.999999S"}


@dataclasses.dataclass
class Window:
    opens: time
    lasts: timedelta | None = None


@pytest.fixture(autouse=True)
def calls(monkeypatch):
    Code(monkeypatch)
    calls = []

    def send(pk: UUID = PK, at: time | None = None, every: timedelta | None = None):
        calls.append({"pk": pk, "at": at, "every": every})

    def nested(ids: list[UUID], windows: dict[str, Window], title: str = ""):
        calls.append((ids, windows, title))

    job(name="shop.plain")(lambda **arguments: calls.append(arguments))
    job(name="shop.text")(send)
    job(name="shop.converted", convert=True)(send)
    job(name="shop.nested", convert=True)(nested)
    return calls


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("name", "expected"), [("shop.plain", TEXTS), ("shop.text", TEXTS), ("shop.converted", VALUES)]
)
def test_only_a_job_that_opts_in_gets_the_values_back(calls, name, expected):
    assert schedules.create_or_update("a", name, cron("0 9 * * *"), arguments=VALUES)
    assert Schedule.objects.get().arguments == TEXTS
    schedules.run_now("a", arguments=VALUES)
    run_due()
    run_job(name, VALUES)
    assert calls == [expected, expected]
    entry = schedules.Entry("a", name, cron("0 9 * * *"), arguments=VALUES)
    assert list(schedules.apply([entry]).unchanged) == ["a"]


def test_nested_values_and_lazy_text(calls):
    windows = {PK: Window(time(9), timedelta(minutes=90))}
    with translation.override("id"):
        run_job("shop.nested", {"ids": (PK,), "windows": windows, "title": gettext_lazy("yes")})
    assert calls == [([PK], {str(PK): windows[PK]}, "ya")]


def test_lazy_text_in_code_does_not_depend_on_who_syncs():
    definition = cron("0 9 * * *", arguments={"title": gettext_lazy("yes")})
    job(name="shop.titled", schedule=definition)(lambda title: None)
    assert ctl("sync", "--lang", "id").code == 0
    assert Schedule.objects.get().arguments == {"title": "yes"}


@pytest.mark.parametrize(
    "arguments",
    [
        {"pk": 5},
        {"pk": "abc"},
        {"at": "25:00"},
        {"every": "01:30"},
        {"every": "P"},
        {"every": True},
        {"every": 1e300},
        {"every": "P9999999999D"},
    ],
)
def test_only_a_job_that_opts_in_validates(arguments):
    assert registry.get("shop.text").check(arguments) == arguments
    with pytest.raises(InvalidArguments) as caught:
        registry.get("shop.converted").check(arguments)
    assert caught.value.problems.keys() == arguments.keys()


def test_the_command_line_and_the_form_read_the_usual_spellings():
    typed = {"pk": PK.hex, "at": "6:30 pm", "every": "90m"}
    stored = {"pk": str(PK), "at": "18:30:00", "every": "P0DT01H30M00S"}
    words = [word for pair in typed.items() for word in ("--arg", "=".join(pair))]
    assert ctl("add", "a", "shop.converted", "@daily", *words).code == 0
    assert Schedule.objects.get().arguments == stored
    data = QueryDict(mutable=True)
    data.update({"job": "shop.converted", **build_panel({"job": "shop.converted"}).hidden})
    data.update({f"argument.{name}": text for name, text in typed.items()})
    merge_inputs(data, UTC)
    entry = registry.get("shop.converted")
    assert entry.dump(entry.check(entry.parse(data["arguments"]))) == stored


def test_a_default_renders_the_concurrency_key_that_stored_runs_have():
    assert render_key("k-{pk}", "shop.text", {}) == f'k-"{PK}"'
    assert render_key("k-{pk}", "shop.converted", {}) == f"k-{PK}"


def test_an_importer_does_not_turn_a_functions_values_into_text():
    with pytest.raises(UnsupportedRow, match="must be JSON"):
        job_columns("shop.text", [PK], {}, {})
    assert job_columns("shop.converted", [PK], {}, {})["arguments"] == {"pk": str(PK)}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("end", "last_day"), [(date(2030, 1, 31), 30), ("2030-01-31 23:59", 31)])
def test_a_date_as_the_end_means_its_start(end, last_day):
    with frozen_clock(datetime(2030, 1, 29, tzinfo=UTC)):
        schedules.create_or_update("a", "shop.plain", cron("0 9 * * *"), ends_at=end)
        runs = run_until(timedelta(days=4))
    assert runs[-1].scheduled_at.day == last_day
