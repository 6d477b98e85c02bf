"""Changes that are easy to overlook, in the writers that check a batch before they save it."""

import json
from datetime import UTC, datetime

import pytest

from distcron_app import job, once, schedules
from distcron_app.models import AuditEntry, Schedule
from distcron_app.transfer.sync.synchronizer import sync
from tests.code import Code
from tests.integration.import_builders import import_file
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

JOB = "tests.batched"
AT = datetime(2090, 1, 1, tzinfo=UTC)


def batched(value=None):
    """Take any JSON."""


job(name=JOB)(batched)


@pytest.fixture(params=["apply", "import", "sync"])
def write(request, tmp_path, monkeypatch):
    """Return a function that saves two one-offs with its options."""
    code = Code(monkeypatch)

    def by_apply(**options):
        schedules.apply(schedules.Entry(key, JOB, once(AT), **options) for key in "ab")

    def by_import(**options):
        rows = [{"key": key, "job": JOB, "run_at": AT.isoformat(), **options} for key in "ab"]
        assert import_file("import", tmp_path / "in", json.dumps({"schedules": rows})).code == 0

    def by_sync(**options):
        if Schedule.objects.exists():
            code.drop("tests.in_code")
        job(name="tests.in_code", schedule=[once(AT, key=key, **options) for key in "ab"])(batched)
        assert sync("test").problems == []

    return {"apply": by_apply, "import": by_import, "sync": by_sync}[request.param]


def test_change_of_type_is_saved_once(write):
    for version, value in enumerate([1, True, 1.0, [{"n": 0}], [{"n": False}], [{"n": 0.0}]], 1):
        write(arguments={"value": value})
        write(arguments={"value": value})

        stored = [(json.dumps(row.arguments), row.version) for row in Schedule.objects.all()]
        assert stored == [(json.dumps({"value": value}), version)] * 2


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([{}], "queue_all"),
        ([{"overlap": "skip"}], "skip"),
        ([{}, {"overlap": "skip"}], "skip"),
        ([{"overlap": "allow"}, {"overlap": "skip"}], "skip"),
        ([{"overlap": "skip"}, {"overlap": "queue_all"}], "queue_all"),
    ],
)
def test_chosen_skip_of_a_one_off_is_kept_by_repeats_and_exports(write, tmp_path, steps, expected):
    for options in steps:
        write(**options)
    audited = AuditEntry.objects.count()

    write(**steps[-1])
    import_file("import", tmp_path / "export", ctl("export", "--json").out, "--skip-invalid")

    stored = {(row.effective_overlap(), bool(row.max_queued)) for row in Schedule.objects.all()}
    assert (stored, AuditEntry.objects.count()) == ({(expected, expected != "skip")}, audited)
