"""schedulerctl import: YAML and JSON documents."""

import io
import json
import signal
from datetime import UTC, datetime, time

import pytest
from django.db import transaction
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from distcron_app import job
from distcron_app.management.cli.output.progress import Progress
from distcron_app.models import Calendar, ChainLink, Schedule
from distcron_app.transfer.documents import to_yaml
from distcron_app.transfer.importer import COLUMNS
from tests.integration.import_builders import (
    OTHER_ENCODINGS,
    SAVED_FORMS,
    import_file,
    outcomes,
    report,
)
from tests.integration.schedulerctl import ctl
from tests.messages import has_terms
from tests.sizes import size

pytestmark = pytest.mark.django_db


@job(name="tests.imported")
def imported(country: str = "", notify: bool = False, untyped=None):
    """Take typed and untyped arguments."""


def entry(key, *lines):
    return "\n  ".join([f"- key: {key}", "job: tests.imported", *lines]) + "\n"


CRON = "cron: 0 3 * * *"
VALID = "schedules:\n" + entry("a", CRON)
NEW_YORK_MORNING = datetime(2090, 3, 1, 14, tzinfo=UTC)


@pytest.fixture
def load(tmp_path):
    return lambda content, *flags: import_file("import", tmp_path / "file", content, *flags)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("notes:", ""),
        ("max_runs: ''", None),
        ("ends_at: ''", None),
        ("arguments:", {}),
        ("tags: [a, b]", "a b"),
        ("name:", "a"),
        ("name: 1.10", "1.10"),
        ("calendar_time: '2030'", time(20, 30)),
        ("owner: NO", "NO"),
        ("timezone: WITA", "Asia/Makassar"),
        ("overlap: Queue one", "queue_one"),
        ("run_timeout_seconds: 2 jam", 7200),
        ("retry_stops_at_next: yes", True),
        ("arguments: {country: NO, notify: NO}", {"country": "NO", "notify": False}),
        ("ends_at: 2090-03-01 09.00\n  timezone: America/New_York", NEW_YORK_MORNING),
    ],
)
def test_ordinary_spellings(load, line, expected):
    assert load(f"{VALID}  {line}\n").code == 0
    assert getattr(Schedule.objects.get(), line.split(":")[0]) == expected


@pytest.mark.parametrize(
    ("value", "state"),
    [('"false"', "active"), ("no", "active"), ("true", "paused"), ("outage", "paused")],
)
def test_paused(load, value, state):
    load(f"{VALID}  paused: {value}\n")

    assert Schedule.objects.get().state == state


def exported(**values):
    row = {"key": "a", "name": "A", "job": "tests.imported", "timezone": "UTC", "kind": "manual"}
    return {"version": 1, "calendars": [], "schedules": [row | values]}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("write", [json.dumps, to_yaml])
@pytest.mark.parametrize("reason", ["off", "tidak", "0", "yes"])
def test_an_exported_pause_reason_is_not_a_boolean(load, write, reason):
    load(write(exported(paused=reason)))

    assert Schedule.objects.values_list("state", "state_reason").get() == ("paused", reason)


@pytest.mark.parametrize("value", ["no", "false", '"false"'])
def test_an_export_can_be_edited_to_remove_a_pause(load, value):
    load(f"{to_yaml(exported())}  paused: {value}\n")

    assert Schedule.objects.get().state == "active"


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_an_export_keeps_the_keys_and_names_that_code_stored(load, flags):
    first, *followers = (
        Schedule.objects.create(key=key, job="tests.imported", kind="manual")
        for key in ("digest:42", "a", " a ", "é/日", "")
    )
    for follower in followers:
        ChainLink.objects.create(schedule=first, event="succeeded", follower=follower)
    document = ctl("export", *flags).out
    Schedule.objects.all().delete()

    assert load(document).code == 0
    assert set(Schedule.objects.values_list("key", "name")) == {
        (each.key, "") for each in (first, *followers)
    }
    assert {link.follower.key for link in ChainLink.objects.all()} == {f.key for f in followers}


def test_an_exported_key_must_fit_the_column(load):
    assert "at most" in report(load(json.dumps(exported(key="a:" * 200))))


def test_importing_again_does_not_move_an_interval_without_an_anchor(load):
    Schedule.objects.create(key="a", job="tests.imported", kind="interval", interval_seconds=3600)

    assert outcomes(load(ctl("export").out)) == [("unchanged", "a")]


def test_an_exported_interval_without_an_anchor_gets_none_in_a_new_database(load):
    Schedule.objects.create(key="a", job="tests.imported", kind="interval", interval_seconds=3600)
    document = ctl("export").out
    Schedule.objects.all().delete()

    load(document)

    assert Schedule.objects.get().interval_anchor is None


def test_times_are_in_the_schedules_zone(load):
    load("schedules:\n" + entry("a", "run_at: 2090-03-01 09:00", "timezone: America/New_York"))
    for key in "bc":
        ctl(
            "add",
            key,
            "tests.imported",
            "--tz",
            "America/New_York",
            "--set",
            "run_at=2090-03-01 09:00",
        )
    ctl("edit", "c", "--set", "run_at=2090-03-01 9am")

    assert [row.next_run_at for row in Schedule.objects.all()] == [NEW_YORK_MORNING] * 3


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("  key: b\n", ("Line 5:", "'key'", "twice")),
        ("schedules: []", "'schedules' appears twice"),
        ("---\nschedules: []", "second YAML document"),
        ("timezone: UTC", ("timezone", "top level", "each schedule")),
        ("shedules: []", "Did you mean schedules?"),
        ("calenders: []", "Did you mean calendars?"),
        ("calendars: [{name: c, dates: [{first: 2027-01-05}]}]", "1: dates:"),
        ("calendars: [{name: c, days: [{first: 2027-01-05, last: 2027-01-01}]}]", "day 1: last:"),
        ("calendars: [{name: c}, {name: c}]", "appears twice"),
        ("```", "Remove the lines"),
        (entry("b", "run_at: 9999-12-31T23:59:59Z"), "out of range"),
        (entry("b", CRON, f"misfire_grace_seconds: {10**18}"), "longer than"),
        (entry("a", CRON), "twice"),
        (entry("b c", CRON), "slug"),
        (entry("b", "cron: */5 * * * *"), "Put quotes"),
        (entry("b", "interval_seconds: 3.600"), "ambiguous"),
        (entry("b", CRON, "max_runs: Infinity") + "calendars: [{name: c}]", "max_runs:"),
        (entry("b", CRON, "max_runs: 2.5"), "not a whole number"),
        (entry("b", CRON, "max_runs: true"), "not a number"),
        (entry("b", CRON, "priority:"), ("priority:", "empty")),
        (entry("b", CRON, "name: {a: b}"), "Expected text"),
        (entry("b", CRON, "arguments: {untyped: NO}"), 'Write "NO" or false'),
        (entry("b", CRON, "starts: [{event: failed, key: c}]"), "does not exist"),
        (entry("b", CRON, "starts: [{event: failed, key: b}]"), "b → b"),
    ],
)
def test_one_error_prevents_every_write(load, rest, message):
    answer = load(VALID + rest)

    assert has_terms(report(answer), message)
    assert answer.code in (2, 3)
    assert (Schedule.objects.count(), Calendar.objects.count()) == (0, 0)


def test_skip_invalid_imports_the_rest(load):
    dependent = entry("c", CRON, "starts: [{event: failed, key: b}]")

    answer = load(VALID + entry("b", "cron: never") + dependent, "--skip-invalid")

    assert outcomes(answer) == [("created", "a"), ("refused", "b"), ("refused", "c")]
    assert (answer.code, Schedule.objects.get().key) == (3, "a")


def test_an_interrupt_rolls_back(tmp_path, monkeypatch):
    monkeypatch.setattr(Progress, "show", lambda *_args: signal.raise_signal(signal.SIGINT))
    (tmp_path / "file").write_text(VALID + entry("b", CRON))

    answer = ctl("import", str(tmp_path / "file"), "--yes")

    assert (answer.code, Schedule.objects.count()) == (130, 0)


@pytest.mark.every_database
def test_a_chain_can_be_reversed_in_one_import(load):
    load(VALID + entry("b", CRON, "starts: [{event: failed, key: a}]"))
    load(VALID + "  starts: [{event: failed, key: b}]\n" + entry("b", CRON))

    assert str(ChainLink.objects.get()) == "a failed → b"


def test_calendars_alone_are_created_and_differences_named(load):
    load("calendars: [{name: c, weekdays: [6, 7], days: [2027-01-05]}]")
    answer = load("calendars: [{name: c, weekdays: '6,7', days: [2027-01-05, 17 Agustus 2027]}]")

    assert str(Calendar.objects.get().entries.get()) == "2027-01-05"
    assert "(only in the file: 2027-08-17)" in answer.error


def test_an_existing_schedule_gets_a_calendar_from_the_same_file(load):
    load(VALID)

    answer = load(VALID + "  calendar: Holidays\ncalendars: [{name: Holidays, days: [2090-01-05]}]")

    assert outcomes(answer) == [("changed", "a")]
    assert answer.data["schedules"][0]["changed"] == ["calendar"]
    assert Schedule.objects.get().calendar.name == "Holidays"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize("name", ["HOLIDAYS", " Holidays "])
def test_case_and_outer_spaces_of_a_calendar_name_do_not_matter(load, name, is_stored):
    if is_stored:
        Calendar.objects.create(name="Holidays")

    load(f"{VALID}  calendar: '{name}'\ncalendars: [{{name: Holidays}}]")

    assert Schedule.objects.get().calendar.name == "Holidays"


def test_anchors_share_defaults(load):
    load("defaults: &d {owner: ops, priority: 1}\n" + VALID + "  priority: 2\n  <<: *d\n")

    assert Schedule.objects.values_list("owner", "priority").get() == ("ops", 2)


def test_a_surprising_step_is_reported(load):
    assert "*/45" in report(load("schedules:\n" + entry("a", 'cron: "*/45 * * * *"')))


def test_a_file_of_something_else_gets_one_message(load):
    for content in (b"\xe9\n" * 2_000_001, "schedules:\n" + "- a\n" * 101):
        answer = load(content)
        assert (answer.code, answer.out) == (2, "")


def test_an_unused_timing_field_is_reported(load):
    assert "interval_seconds has no effect" in report(load(VALID + "  interval_seconds: 60"))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("save", SAVED_FORMS.values(), ids=SAVED_FORMS)
def test_saved_forms_are_read_alike(load, save):
    row = {"key": "a", "job": "tests.imported", "cron": "0 3 * * *", "name": "Café"}
    as_json = json.dumps({"schedules": [row]}, indent="\t", ensure_ascii=False)

    assert outcomes(load(save(VALID + "  name: Café\n"))) == [("created", "a")]
    assert outcomes(load(save(as_json))) == [("unchanged", "a")]
    assert Schedule.objects.get().name == "Café"


@pytest.mark.parametrize("save", OTHER_ENCODINGS.values(), ids=OTHER_ENCODINGS)
def test_another_encoding_is_refused(load, tmp_path, monkeypatch, save):
    data = save(VALID + "  name: Отчёт\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))

    for name, answer in {str(tmp_path): load(data), "stdin: ": ctl("import", "-", "--yes")}.items():
        assert answer.code == 2
        assert name in answer.error
        assert "save it as UTF-8" in answer.error
    assert not Schedule.objects.exists()


ODD_VALUES = [
    *(
        None,
        True,
        0,
        -1,
        7,
        2**31,
        10**30,
        1.5,
        float("inf"),
        float("nan"),
        [],
        {},
        [[1]],
        {"a": 1},
    ),
    *(
        "",
        " ",
        "a",
        "\0",
        "\ud800",
        "x" * 3000,
        "0001-01-01",
        "9999-12-31T23:59:59Z",
        "once",
        "UTC",
    ),
]


@pytest.mark.tier("ci")
@pytest.mark.every_database
@settings(derandomize=True, max_examples=size(15, full=50), suppress_health_check=list(HealthCheck))
@given(st.sampled_from([*COLUMNS, "key", "paused", "starts"]), st.sampled_from(ODD_VALUES))
def test_any_value_is_imported_or_refused_as_predicted(load, name, value):
    row = {"key": "a", "job": "tests.imported", "cron": "0 3 * * *", name: value}
    with transaction.atomic():
        answer = load(json.dumps({"schedules": [row]}))

        assert (answer.code, Schedule.objects.count()) in ((0, 1), (3, 0))
        transaction.set_rollback(True)


def test_descriptive_top_level_keys_give_a_warning(load):
    answer = load("description: Nightly jobs\nname: Shop\nmetadata: {team: ops}\nx-a: 1\n" + VALID)

    assert (answer.code, outcomes(answer)) == (0, [("created", "a")])
    assert "'description', 'name', 'metadata'." in answer.data["warnings"][0]


@pytest.mark.parametrize("name", ["Schedules", "schedule", "jobs"])
@pytest.mark.parametrize("rest", ["", "calendars: []", "schedules: []"])
def test_schedules_under_another_name_are_an_error(load, name, rest):
    assert load(f"{name}:\n{entry('a', CRON)}{rest}").code == 2
