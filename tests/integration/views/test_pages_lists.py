"""Dashboard filters, pagination, polling and query counts."""

import re
import time
from datetime import UTC, datetime, timedelta

import pytest
from django.test import Client
from django.test.utils import CaptureQueriesContext

from distcron_app.database.instants import database_now
from distcron_app.models import Run, RunOutput, Schedule
from distcron_app.queries.history.run_search import PAGE_SIZE
from distcron_app.views.cache import clear_caches
from tests.factories import make_node, make_past_run, make_schedule, make_user
from tests.messages import Terms, has_terms

pytestmark = [
    pytest.mark.django_db,
]


def many_runs(schedule: Schedule, count: int) -> list[int]:
    template = make_past_run(schedule)
    template.delete()
    rows = []
    for _number in range(count):
        template.pk = None
        rows.append(Run(**{f.attname: getattr(template, f.attname) for f in Run._meta.fields}))
    Run.objects.bulk_create(rows)
    return sorted(Run.objects.order_by("-pk").values_list("pk", flat=True)[:count])


def ids_of(html: str) -> list[int]:
    return [
        int(found) for found in re.findall(r'<th scope="row"><a href="/cron/runs/(\d+)/"', html)
    ]


def link(html: str, rel: str) -> str | None:
    found = re.search(rf'rel="{rel}" href="(\?[^"]+)"', html)
    return found[1].replace("&amp;", "&") if found else None


@pytest.mark.tier("ci")
def test_pages_of_runs_show_each_run_once_in_both_directions(admin_client: Client) -> None:
    ids = many_runs(make_schedule("close"), 120)
    path: str | None = ""
    pages = []
    while path is not None:
        html = admin_client.get(f"/cron/runs/{path}").text
        pages.append(ids_of(html))
        path, back = link(html, "next"), link(html, "prev")
    assert [len(page) for page in pages] == [50, 50, 20]
    assert [each for page in pages for each in page] == ids[::-1]
    html = admin_client.get(f"/cron/runs/{back}").text
    assert ids_of(html) == pages[1]
    back = link(html, "prev")
    html = admin_client.get(f"/cron/runs/{back}").text
    assert ids_of(html) == pages[0]
    assert link(html, "prev") is None


@pytest.mark.tier("ci")
def test_filters_autocomplete_existing_values(admin_client: Client, client: Client) -> None:
    make_node("web-7")
    make_schedule("invoices", name="Close & count")
    for path in ("/cron/runs/", "/cron/calendar/"):
        html = admin_client.get(path).text
        assert 'list="dc-schedule-keys"' in html
        assert '<option value="Close &amp; count" label="Close &amp; count · invoices">' in html
    html = admin_client.get("/cron/runs/?schedule=nothing").text
    for offered in ("Close &amp; count", "project.demo.heartbeat", "web-7"):
        assert f'<option value="{offered}"' in html
    assert "<datalist" not in admin_client.get("/cron/runs/?fragment=live").text
    client.force_login(make_user("view_run", username="siti", is_staff=False))
    assert "Close &amp; count" not in client.get("/cron/runs/").text


@pytest.mark.tier("ci")
def test_new_runs_do_not_move_the_pages(admin_client: Client) -> None:
    schedule = make_schedule("close")
    many_runs(schedule, 60)
    html = admin_client.get("/cron/runs/").text
    older = link(html, "next")
    expected = ids_of(admin_client.get(f"/cron/runs/{older}").text)
    many_runs(schedule, 10)
    assert ids_of(admin_client.get(f"/cron/runs/{older}").text) == expected


def test_paging_keeps_the_filters(admin_client: Client) -> None:
    many_runs(make_schedule("close"), 60)
    html = admin_client.get("/cron/runs/?state=succeeded&job=project.demo.heartbeat").text
    older = link(html, "next")
    assert older is not None
    assert "state=succeeded&job=project.demo.heartbeat&before=" in older


@pytest.mark.tier("ci")
@pytest.mark.parametrize("order", ["", "&sort=oldest"])
def test_a_search_that_finds_little_ends_and_continues_where_it_stopped(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch, order: str
) -> None:
    """Otherwise filtering by a rare job would scan the whole history."""
    monkeypatch.setattr("distcron_app.queries.history.run_search.MAX_SCANNED_RUNS", 4)
    schedule = make_schedule("close")
    rare = [
        make_past_run(schedule, job="shop.rare") if number == 5 else make_past_run(schedule)
        for number in range(11)
    ][5]
    path: str | None = f"?job=shop.rare{order}"
    found = []
    while path is not None:
        html = admin_client.get(f"/cron/runs/{path}").text
        found.append(ids_of(html))
        path = link(html, "next")
        assert found[-1] or path is None or "4 runs searched" in html
    assert sorted(found) == [[], [], [rare.pk]]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("state=failed", ["failed"]),
        ("state=failed&state=lost", ["lost", "failed"]),
        ("schedule=beta", ["lost"]),
        ("node=web-2", ["failed"]),
        ("trigger=manual", ["lost"]),
        ("job=project.demo.greet", ["lost"]),
        ("failure=OSError in shop.send", ["failed"]),
        ("failure=OSError", ["failed"]),
        ("failure=OSError in shop", []),
        ("", ["lost", "failed", "succeeded"]),
    ],
)
def test_filters_narrow_the_list(admin_client: Client, query: str, expected: list[str]) -> None:
    alpha = make_schedule("alpha")
    beta = make_schedule("beta", job="project.demo.greet", arguments={"name": "you"})
    make_past_run(alpha, "succeeded", node=make_node("web-1"))
    make_past_run(alpha, "failed", node=make_node("web-2"), fingerprint="OSError in shop.send")
    make_past_run(beta, "lost", trigger="manual")
    html = admin_client.get(f"/cron/runs/?{query}").text
    rows = html.partition("<tbody>")[2].partition("</tbody>")[0]
    assert re.findall(r'class="dc-state dc-state--(\w+)"', rows) == expected


def test_filter_takes_the_id_of_a_schedule_and_of_a_node(admin_client: Client) -> None:
    schedule, holder = make_schedule("alpha"), make_node("web-1")
    wanted = make_past_run(schedule, node=holder)
    make_past_run(make_schedule("beta"))
    for query in (f"schedule={schedule.pk}", f"node={holder.pk}"):
        assert ids_of(admin_client.get(f"/cron/runs/?{query}").text) == [wanted.pk]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("query", "code", "terms"),
    [
        ("state=bogus", "invalid_choice", ("“bogus”", "queued, claimed, running,")),
        ("trigger=cron", "invalid_choice", ("“cron”", "timetable, manual, chain, backfill")),
        ("schedule=nope", None, ("“nope”", "one schedule")),
        ("node=nope", None, ("No node", "“nope”")),
        ("before=abc", "invalid", ("Before:", "number")),
        ("after=-5", "min_value", ("After:", " 0")),
        (f"before={10**30}", "max_value", ("Before:", str(2**63 - 1))),
        ("job=" + "x" * 501, "max_length", ("Job:", "500")),
        ("node=%00", "null_characters_not_allowed", ("Node:", "Null")),
    ],
)
def test_invalid_filter_reports_the_allowed_values(
    admin_client: Client, query: str, code: str | None, terms: Terms
) -> None:
    answer = admin_client.get(f"/cron/runs/?{query}")
    assert answer.status_code == 400
    field, form = query.partition("=")[0], answer.context["form"]
    assert list(form.errors) == [field]
    assert form.has_error(field, code)
    assert "Invalid filter." in answer.text
    assert has_terms(answer.text, terms)


def test_invalid_schedule_filter_reports_the_allowed_values(admin_client: Client) -> None:
    answer = admin_client.get("/cron/schedules/?state=asleep")
    assert answer.status_code == 400
    assert answer.context["form"].has_error("state", "invalid_choice")
    assert "active, paused, exhausted, invalid, failing, unacknowledged, overdue," in answer.text


@pytest.mark.tier("ci")
def test_filter_without_matches_can_be_cleared(admin_client: Client) -> None:
    make_past_run(make_schedule("close"))
    for path, heading, command in (
        ("runs/?state=lost", "No runs match", "tail"),
        ("runs/?before=1", "No more runs.", "tail"),
        ("schedules/?q=zzz", "No schedules match", "list"),
        ("schedules/?page=7", "No more schedules.", "list"),
        ("audit/?actor=zzz", "No entries match", "audit"),
        ("notifications/?state=sent", "No notifications match", "test-notify"),
    ):
        _page, _begin, empty = admin_client.get(f"/cron/{path}").text.partition('"dc-empty"')
        empty = empty.partition("</section>")[0]
        assert heading in empty, path
        assert 'class="dc-button"' in empty, path
        assert f"python manage.py schedulerctl {command}</code>" in empty, path


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "page",
    [
        *("", "schedules/", "runs/", "failures/", "timeline/", "calendar/", "forecast/"),
        *("locks/", "audit/"),
    ],
)
def test_an_empty_page_has_a_sentence_a_button_and_a_command(
    admin_client: Client, page: str
) -> None:
    html = admin_client.get(f"/cron/{page}").text
    [empty] = re.findall(r'<section class="dc-empty">.*?</section>', html, re.DOTALL)
    parts = ("<h2>", '<a class="dc-button', '<code class="dc-command">')
    assert [empty.count(part) for part in parts] == [1, 1, 1 + ("import-crontab" in empty)]


@pytest.mark.tier("ci")
def test_schedules_are_found_by_name_and_paged(admin_client: Client) -> None:
    Schedule.objects.bulk_create(
        Schedule(key=f"row-{number:03}", name=f"Row {number:03}", job="x", cron="0 2 * * *")
        for number in range(80)
    )
    first = admin_client.get("/cron/schedules/").text
    assert "Row 049" in first
    assert "Row 050" not in first
    second = admin_client.get(f"/cron/schedules/{link(first, 'next')}").text
    assert "Row 050" in second
    assert link(second, "next") is None
    assert "Row 079" in admin_client.get("/cron/schedules/?q=row 079").text


@pytest.mark.tier("ci")
def test_runs_from_the_oldest_on_are_the_same_pages_from_the_other_end(
    admin_client: Client,
) -> None:
    ids = many_runs(make_schedule("close"), 120)
    html = admin_client.get("/cron/runs/?sort=oldest").text
    pages = [ids_of(html)]
    assert link(html, "prev") is None
    while path := link(html, "next"):
        html = admin_client.get(f"/cron/runs/{path}").text
        pages.append(ids_of(html))
    assert [each for page in pages for each in page] == ids
    assert ids_of(admin_client.get(f"/cron/runs/{link(html, 'prev')}").text) == pages[-2]


def stable_id(path):
    """Keep the current time out of test ids, on which xdist workers must agree."""
    return path.replace(WINDOW, "window")


# A window that is stable between requests and includes the rows written now.
WINDOW = f"until={datetime.now(UTC) + timedelta(hours=1):%Y-%m-%dT%H:%M}Z&zoom=24h"
POLLED = [
    *("/cron/", "/cron/schedules/", "/cron/runs/", "/cron/nodes/", "/cron/locks/"),
    *(f"/cron/timeline/?{WINDOW}", f"/cron/timeline/?{WINDOW}&by=schedule"),
    *("/cron/calendar/", "/cron/forecast/", "/cron/latency/"),
]
# These count only failed, lost or queued runs, which are indexed.
COUNTING = ["/cron/failures/", "/cron/queue/"]
PATHS = [*POLLED, "/cron/audit/"]
ASKED = "/cron/explain/?schedule={schedule.key}&at="
# All queries of a superuser's request: session and user are two of them.
BUDGETS = {
    "/cron/": 8,
    "/cron/schedules/": 11,
    "/cron/schedules/{schedule.pk}/": 15,
    "/cron/schedules/{schedule.pk}/?fragment=live": 11,
    "/cron/runs/": 5,
    "/cron/runs/{failed.pk}/": 9,
    f"/cron/timeline/?{WINDOW}": 9,
    f"/cron/timeline/?{WINDOW}&by=schedule": 9,
    "/cron/calendar/": 5,
    "/cron/forecast/": 8,
    "/cron/nodes/": 3,
    "/cron/locks/": 4,
    "/cron/queue/": 4,
    "/cron/failures/": 5,
    "/cron/explain/": 6,
    ASKED + "{failed.scheduled_at:%Y-%m-%dT%H:%M:%SZ}": 6,
    ASKED + "{skipped.scheduled_at:%Y-%m-%dT%H:%M:%SZ}": 6,
    ASKED + "2026-01-01T02:07": 6,
    "/cron/health/": 3,
    "/cron/latency/": 3,
    "/cron/notifications/": 5,
    "/cron/audit/": 4,
}
# Budgets with a cold cache.
FIRST = {
    "/cron/calendar/": 6,
    "/cron/queue/": 8,
    "/cron/failures/": 9,
    "/cron/health/": 56,
    "/cron/": 23,
    "/cron/schedules/": 12,
    "/cron/latency/": 6,
    "/cron/schedules/{schedule.pk}/": 18,
    "/cron/schedules/{schedule.pk}/?fragment=live": 14,
}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", BUDGETS, ids=stable_id)
def test_queries_keep_to_the_budget_and_do_not_grow_with_the_rows(
    admin_client: Client, path: str
) -> None:
    from django.db import connection

    def grow(name: str) -> None:
        holder = make_node(name, queues=["default"])
        make_schedule(f"{name}-heavy", queue="heavy")
        Schedule.objects.filter(pk=make_schedule(f"{name}-held").pk).update(state="paused")
        for number in range(3):
            schedule = make_schedule(f"{name}-{number}")
            for state in Run.State.values:
                make_past_run(schedule, state, node=holder)

    def queries() -> int:
        with CaptureQueriesContext(connection) as found:
            assert admin_client.get(address).status_code == 200
        return len(found)

    def uncached_queries() -> int:
        clear_caches()
        return queries()

    grow("web-1")
    schedule = make_schedule("close")
    now = database_now()
    failed = make_past_run(
        schedule, "failed", node=make_node("web-1"), fingerprint="OSError", scheduled_at=now
    )
    RunOutput.objects.create(run=failed, output="x")
    skipped = make_past_run(
        schedule,
        "skipped",
        reason="overlap",
        details={"blocked_by": failed.pk},
        scheduled_at=now - timedelta(minutes=1),
    )
    address = path.format(schedule=schedule, failed=failed, skipped=skipped)
    queries()
    few = uncached_queries()
    grow("web-2")
    first = FIRST.get(path, BUDGETS[path])
    if connection.vendor == "mysql" and path == "/cron/health/":
        first += 15  # it reads more settings
    assert uncached_queries() == few <= first
    # On a busy machine the cache may already have expired.
    assert any(queries() <= BUDGETS[path] for _ in range(3))


@pytest.mark.tier("ci")
def test_runs_are_never_counted(admin_client: Client) -> None:
    from django.db import connection

    schedule = make_schedule("close")
    many_runs(schedule, 60)
    with CaptureQueriesContext(connection) as queries:
        for path in [*PATHS, "/cron/runs/?state=failed", "/cron/runs/?sort=oldest"]:
            admin_client.get(path)
        admin_client.get(schedule.get_absolute_url(), {"fragment": "live"})
    of_runs = [query["sql"] for query in queries if "distcron_run" in query["sql"]]
    assert of_runs
    parts = [part for sql in of_runs for part in sql.split(" UNION ALL ")]
    # The search for stalled schedules counts active runs only, never the history.
    parts = [sql for sql in parts if "stall_cause" not in sql]
    # The overview counts only the last day's failures, which have their own index.
    parts = [sql for sql in parts if not ('"finished_at" >=' in sql and "'failed', 'lost'" in sql)]
    assert not [sql for sql in parts if "COUNT(" in sql.upper() and 'FROM "distcron_run"' in sql]


def fragment(path: str) -> str:
    return f"{path}{'&' if '?' in path else '?'}fragment=live"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", [*POLLED, *COUNTING], ids=stable_id)
def test_region_alone_is_part_of_the_page(
    admin_client: Client, path: str, frozen_clock, monkeypatch
) -> None:
    # The locks page samples the latency of Redis until the monotonic clock has advanced.
    monkeypatch.setattr(frozen_clock, "monotonic", time.monotonic)
    make_node("web-1")
    make_past_run(make_schedule("close"))
    region = admin_client.get(fragment(path))
    page = admin_client.get(path).text
    # The lock backend's latency differs between requests.
    took = re.compile(r"[0-9]+ ms")
    for part in region.text.split("<!--dc-break-->"):
        assert took.sub("", part) in took.sub("", page)
    assert "<html" not in region.text
    if "data-dc-poll" in page and not took.search(region.text):
        assert f'data-dc-etag="{region["ETag"].replace(chr(34), "&quot;")}"' in page


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", [*PATHS, *COUNTING], ids=stable_id)
def test_region_has_no_form_control(admin_client: Client, path: str) -> None:
    region = admin_client.get(fragment(path)).text
    # A copy button has no state to lose, and a ticked checkbox suspends the refresh.
    allowed = r'input type="checkbox" name="id"|button(?=.*data-dc-copy)'
    assert not re.search(rf"<(?!{allowed})(input|button|select|textarea|form)\b", region)


def test_unchanged_region_returns_304(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"))
    path = run.get_absolute_url()
    etag = admin_client.get(path, {"fragment": "live"})["ETag"]
    again = admin_client.get(path, {"fragment": "live"}, headers={"If-None-Match": etag})
    assert (again.status_code, again.content) == (304, b"")
    assert again["Content-Security-Policy"].startswith("default-src 'none'")
    Run.objects.filter(pk=run.pk).update(result={"closed": 7})
    changed = admin_client.get(path, {"fragment": "live"}, headers={"If-None-Match": etag})
    assert changed.status_code == 200
    assert changed["ETag"] != etag
    assert "closed" in changed.text


@pytest.mark.parametrize(
    ("state", "seconds"), [("running", "2"), ("queued", "2"), ("succeeded", "0"), ("lost", "15")]
)
def test_run_page_is_polled_until_the_run_is_final(
    admin_client: Client, state: str, seconds: str
) -> None:
    run = make_past_run(make_schedule("close"), state, node=make_node("web-1"))
    answer = admin_client.get(run.get_absolute_url(), {"fragment": "live"})
    assert answer["X-Distcron-Poll"] == seconds


def test_new_runs_are_announced_and_not_inserted(admin_client: Client) -> None:
    schedule = make_schedule("close")
    first = make_past_run(schedule)
    page = admin_client.get("/cron/runs/?state=succeeded").text
    found = re.search(r'data-dc-poll="([^"]+)"', page)
    assert found
    poll = found[1].replace("&amp;", "&")
    assert "new run" not in admin_client.get(poll).text
    for _number in range(2):
        make_past_run(schedule)
    make_past_run(schedule, "failed")
    region = admin_client.get(poll).text
    assert ids_of(region) == [first.pk]
    assert '<a href="?state=succeeded">Show 2 new runs</a>' in region


def test_more_new_runs_than_a_page_are_not_counted_to_the_end(admin_client: Client) -> None:
    schedule = make_schedule("close")
    first = make_past_run(schedule)
    many_runs(schedule, PAGE_SIZE + 5)
    region = admin_client.get("/cron/runs/", {"fragment": "live", "top": first.pk}).text
    assert "Show 50+ new runs" in region
