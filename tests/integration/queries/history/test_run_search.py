"""The text search over runs, and its scan limit."""

import re
from datetime import timedelta

import pytest

from distcron_app.database.instants import database_now
from distcron_app.operations.tokens import create_token
from distcron_app.queries.history import run_search
from distcron_app.queries.history.run_search import RunSearch
from tests.docs import ROOT
from tests.factories import make_run, make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

ERROR = "ConnectionError: The mail server answered 451 (Überlast, 100% of a_b)."


@pytest.fixture
def failed():
    schedule = make_schedule(key="outbox-7", name="Flaky post")
    return make_run(schedule=schedule, state="failed", error=ERROR, job="shop.deliver")


@pytest.fixture
def small_limit(monkeypatch):
    monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 3)
    monkeypatch.setattr(run_search, "_NARROWED_FACTOR", 1)


def search(text, **conditions):
    return list(RunSearch(text=text, **conditions).page().rows)


def test_text_matches_part_of_the_error_schedule_or_job(failed):
    make_run(schedule=make_schedule(key="other", name="Other"))

    for text in ("MAIL server", ERROR, "flaky", "OUTBOX", "p.deliv", "(überLAST,", "%", "a_b"):
        assert search(text) == [failed], text
    assert failed in search("451")
    for text in ("mail%451", "m_il", "ü.*", "\\", "#" + "9" * 30):
        assert search(text) == [], text


def test_text_combines_with_the_other_filters(failed):
    assert search("mail", states=["failed"]) == [failed]
    assert search("mail", states=["succeeded"]) == []


def test_runs_of_renamed_and_deleted_schedules_are_found(failed):
    failed.schedule.name = "Newsletter"
    failed.schedule.save()
    assert search("newsletter") == search("flaky") == [failed]

    failed.schedule.delete()
    assert search("flaky") == [failed]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("oldest_first", [False, True])
@pytest.mark.parametrize("by_due_time", [False, True])
def test_following_the_cursor_finds_each_match_once(small_limit, oldest_first, by_due_time):
    now = database_now()
    # Due times run against the ids, with ties.
    runs = [
        make_run(error="boom" * (n in (0, 2, 3, 9)), due_at=now - timedelta(minutes=n // 2))
        for n in range(10)
    ]
    query = RunSearch(text="boom", until=now if by_due_time else None)

    pages = [query.page(is_last=oldest_first)]
    while pages[-1].is_cut:
        cursor = {"after": pages[-1].newer} if oldest_first else {"before": pages[-1].older}
        pages.append(query.page(**cursor))

    assert len(pages) == 4
    found = sorted(run.pk for page in pages for run in page.rows)
    assert found == [run.pk for run in runs if run.error]


def test_a_schedule_filter_or_run_id_reaches_past_the_limit(failed, small_limit):
    for _ in range(3):
        make_run()

    assert search("mail") == []
    assert RunSearch(text="mail").count_newer(0) == 0
    assert search("mail", schedule_id=failed.schedule_id) == [failed]
    assert search(f"#{failed.pk}") == [failed]


def test_the_api_reports_a_truncated_search(failed, small_limit, client, admin_user):
    for _ in range(3):
        make_run()
    _token, secret = create_token(admin_user, "search", actor="test", via="cli")
    headers = {"Authorization": f"Bearer {secret}"}

    first = client.get("/cron/api/runs?q=mail", headers=headers).json()
    second = client.get(first["next"], headers=headers).json()

    assert (first["runs"], first["truncated"]) == ([], True)
    assert [run["id"] for run in second["runs"]] == [failed.pk]
    assert (second["truncated"], second["next"]) == (False, None)
    assert client.get("/cron/api/runs?q=%00", headers=headers).status_code == 400


def test_the_admin_warns_when_older_runs_were_not_searched(failed, small_limit, admin_client):
    def listed(text):
        context = admin_client.get("/admin/distcron/run/", {"q": text}).context
        return list(context["cl"].result_list), [note.level_tag for note in context["messages"]]

    assert listed("mail") == ([failed], [])
    for _ in range(3):
        make_run()
    assert listed("mail") == ([], ["warning"])
    assert listed("outbox-7")[0] == [failed]
    assert failed in listed(str(failed.pk))[0]


def test_the_documented_scan_limits_are_the_real_ones():
    page = (ROOT / "docs/reference/http-api.md").read_text()
    searched = run_search.MAX_SEARCHED_RUNS
    limits = (searched, searched * run_search._NARROWED_FACTOR, run_search.MAX_SCANNED_RUNS)

    assert re.findall(r"scans ([\d,]*\d)", page) == [f"{limit:,}" for limit in limits]
