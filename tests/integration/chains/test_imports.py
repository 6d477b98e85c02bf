"""An import computes one final graph from all of its entries, and reports it."""

import pytest

from distcron_app import after, cron, schedules
from distcron_app.models import Schedule
from tests.integration.chains.graph import (
    JOB,
    entry,
    link,
    link_outcomes,
    links,
    lost_parents,
    make_manual,
    on_success,
)
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

FETCH, REPORT = entry("fetch", 2), entry("report", after=["fetch"])
SKIP = ("--json", "--skip-invalid")


def outcomes(answer):
    return [row["outcome"] for row in answer.data["schedules"]]


@pytest.mark.every_database
def test_changing_a_parents_hour_keeps_its_followers(load):
    assert link_outcomes(load(FETCH, REPORT)) == {"fetch>report": "added"}
    answer = load(entry("fetch", 3), REPORT)
    assert [row["changed"] for row in answer.data["schedules"]] == [["cron"], []]
    assert (links(), link_outcomes(answer)) == ({"fetch>report"}, {})


def test_a_file_with_only_the_parent_names_the_link_and_leaves_a_report(load):
    load(FETCH, REPORT)
    for flags in (["--dry-run"], []):
        text = load(FETCH, flags=flags).out
        assert "Removes the link fetch succeeded → report. That leaves report without" in text
    assert (links(), lost_parents()) == (set(), {"report": "fetch"})
    load(REPORT)
    assert (links(), lost_parents()) == ({"fetch>report"}, {})
    schedules.update("fetch", starts=[])
    assert lost_parents() == {}


@pytest.mark.parametrize(
    "rows", [[entry("fetch", 2, starts=[])], [FETCH, entry("report", after=[])]]
)
def test_a_deliberate_removal_is_named_but_is_no_fault(load, rows):
    load(FETCH, REPORT)
    assert (link_outcomes(load(*rows)), links(), lost_parents()) == (
        {"fetch>report": "removed"},
        set(),
        {},
    )


@pytest.mark.parametrize(
    "rows", [[FETCH, entry("report")], [entry("fetch", 2, starts=["mail"]), entry("mail")]]
)
def test_dropping_a_link_that_was_made_elsewhere_is_reported_until_it_is_accepted(load, rows):
    load(FETCH, REPORT)
    load(*rows), load(*rows)
    assert lost_parents() == {"report": "fetch"}
    load(entry("report", after=[]))
    assert lost_parents() == {}


def test_a_deleted_parent_returns_with_its_link(load):
    load(FETCH, REPORT)
    schedules.delete("fetch", reason="test")
    load(FETCH, REPORT, flags=["--if-missing"])
    assert (links(), lost_parents()) == ({"fetch>report"}, {})


def test_links_that_stay_against_the_file_are_named(load, code):
    daily = (cron("0 1 * * *", key=key) for key in ("old", "new"))
    code.define(*daily, after("report", key="mail"))
    ctl("sync")
    first = load(entry("report", after=["old"]))
    assert link_outcomes(first) == {"old>report": "added", "report>mail": "added"}
    kept = {"old>report": "kept", "report>mail": "kept"}
    assert link_outcomes(load(entry("report", after=["new"]))) == kept | {"new>report": "added"}
    assert link_outcomes(load(entry("report", after=[]))) == kept | {"new>report": "kept"}


def test_two_steps_can_be_swapped(load):
    load(FETCH, REPORT)
    assert load(entry("fetch", after=["report"]), entry("report", 2)).code == 0
    assert links() == {"report>fetch"}


def test_an_invalid_new_parent_takes_only_its_chain_with_it(load):
    rows = entry("mail", after=["report"]), REPORT, entry("fetch", 25), entry("other", 1)
    answer = load(*rows, flags=SKIP)
    assert (answer.code, outcomes(answer)) == (3, ["refused"] * 3 + ["created"])
    assert "25" in answer.data["schedules"][2]["problems"][0]
    assert Schedule.objects.get().key == "other"


@pytest.mark.parametrize(
    "error", [{"priority": "high"}, {"after": "fetch"}, {"after": on_success("fech")}]
)
def test_a_skipped_follower_keeps_its_link(load, error):
    load(FETCH, REPORT)
    answer = load(entry("fetch", 3), REPORT | error, flags=SKIP)
    assert (outcomes(answer), links()) == (["changed", "refused"], {"fetch>report"})


def test_after_without_times_implies_manual(load):
    assert load(FETCH, {"key": "report", "job": JOB, "after": on_success("fetch")}).code == 0
    assert schedules.get("report").kind == "manual"


def test_an_export_imports_without_its_parent_in_code(tmp_path, load):
    make_manual("fetch", defined_in="shop.jobs:1"), make_manual("report")
    link("fetch", "report")
    (tmp_path / "export").write_text(ctl("export").out)
    Schedule.objects.all().delete()
    assert load(REPORT).code == 3  # In a handwritten file, it is probably a typo.
    answer = ctl("import", str(tmp_path / "export"), "--yes", "--json")
    assert (answer.code, link_outcomes(answer)) == (0, {"fetch>report": "skipped"})
    assert lost_parents() == {"report": "fetch"}


def test_an_export_of_only_the_follower_names_its_parent(tmp_path):
    make_manual("fetch"), make_manual("report")
    link("fetch", "report")
    (tmp_path / "export").write_text(ctl("export", "report").out)
    load = ("import", str(tmp_path / "export"), "--yes", "--json")
    assert (outcomes(ctl(*load)), links()) == (["unchanged"], {"fetch>report"})
    Schedule.objects.all().delete()
    assert (link_outcomes(ctl(*load)), lost_parents()) == (
        {"fetch>report": "skipped"},
        {"report": "fetch"},
    )
    make_manual("fetch")
    assert (link_outcomes(ctl(*load)), lost_parents()) == ({"fetch>report": "added"}, {})


def test_an_export_keeps_a_lost_parent_without_guessing_its_link(tmp_path):
    make_manual("fetch"), make_manual("report")
    link("fetch", "report")
    schedules.delete("fetch", reason="test")
    (tmp_path / "export").write_text(ctl("export").out)
    load = ("import", str(tmp_path / "export"), "--yes", "--json")
    assert (outcomes(ctl(*load)), lost_parents()) == (["unchanged"], {"report": "fetch"})
    Schedule.objects.all().delete()
    make_manual("fetch")
    assert (ctl(*load).code, links(), lost_parents()) == (0, set(), {"report": "fetch"})


def test_a_sync_without_after_leaves_no_link_for_a_rollback_to_find(code):
    fetch = cron("0 1 * * *", key="fetch")
    code.define(fetch, after("fetch", key="report"))
    assert "Adds the link fetch succeeded → report." in ctl("sync").error
    code.define(fetch, cron("0 2 * * *", key="report"))
    assert (link_outcomes(ctl("sync", "--json")), links()) == ({"fetch>report": "removed"}, set())
