"""Finding a task's call by its arguments, in every interface."""

import io
import json

import pytest
from django.core.management import call_command
from django.db import connection

from distcron_app.database.instants import database_now
from distcron_app.models import Run
from distcron_app.operations.tokens import create_token
from distcron_app.queries.history import run_search
from distcron_app.queries.history.call_search import CallSearch, brief_call
from distcron_app.queries.history.run_search import RunSearch
from tests import sample_tasks as tasks
from tests.factories import make_past_run, make_schedule, make_user
from tests.integration.views.task_pages import ended, enqueue

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
# Larger than the id of any run that a test creates.
ORDER = 471_100_001


def found(text, **conditions):
    return [run.pk for run in RunSearch(text=text, **conditions).page().rows]


def cli(*arguments):
    out = io.StringIO()
    call_command("schedulerctl", *arguments, stdout=out, stderr=out)
    return out.getvalue()


def everywhere(client, user, text):
    """Return the ids that the dashboard, the admin, an export, the API and bulk retries find."""
    client.force_login(user)
    query, (_token, secret) = {"q": text}, create_token(user, text, actor="test", via="cli")
    api = client.get("/cron/api/runs", query, headers={"Authorization": f"Bearer {secret}"})
    export = json.loads(b"".join(client.get("/cron/runs/export.json", query)))
    return [
        [run.pk for run in client.get("/cron/runs/", query).context["page"].rows],
        [run.pk for run in client.get("/admin/distcron/run/", query).context["cl"].result_list],
        [run["id"] for run in export["runs"]],
        [run["id"] for run in api.json()["runs"]],
        client.get("/cron/runs/matching/retry/", query).context["batch"].ids,
    ]


@pytest.mark.every_database
def test_a_value_matches_as_whole_words():
    cases = [
        (ORDER, [f"{ORDER}", f"value={ORDER}", f"value = '{ORDER}'"], [f"a={ORDER}", "471100"]),
        (ORDER * 10, [f"{ORDER}0"], []),
        (ORDER + 0.5, [f"{ORDER}.5"], []),
        ("paid\nINV_880000077", ["880000077", "inv_880000077"], ["value=880000077", "nINV"]),
        ("Ada <ada@example.com>", ["ADA@example.com", '"ada@example.com"'], ["da@example.com"]),
        ("mary.ada@example.com", ["mary.ada@example.com"], ["mary.ada@example.co"]),
        ("ada@example.com.au", ["@example.com.au"], []),
        ({"to": [{"city": "Zürich"}]}, ["ZÜRICH", "city=zürich"], ["Zurich", "city", "u00fc"]),
        ("订单660000055號 🎉", ["660000055", "订单", "🎉"], ["🎈"]),
        ('C:\\new "x/y" 5% q_r', ["c:\\new", 'new "x/y"', "5%", "q_r"], ["5%r", "n_w", "q.r"]),
        ("https://shop.test/?cart=9z", ["cart=9z", "shop.test/?cart"], ["cart=9", "(", "[a-"]),
        ([5_000_001, {"tag": "k9"}], ["value=5000001", "tag=K9"], ["value=k9", "tag=5000001"]),
        (True, ["value=True"], ["secret_values", "default", "positional=1", "distcron:call"]),
    ]
    ids = [enqueue(tasks.identity, value).pk for value, _hits, _misses in cases]

    for pk, (_value, hits, misses) in zip(ids, cases, strict=True):
        assert {text: found(text) for text in hits} == {text: [pk] for text in hits}
        assert [text for text in misses if found(text)] == []


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_a_large_argument_is_searched_but_not_listed():
    run = enqueue(tasks.add, "lorem ipsum " * 80_000 + "needle", b=2)
    # The longest text in which MySQL still uses a regular expression, and a hard one for it.
    enqueue(tasks.identity, "\\n" * 6_650)

    assert (found("NEEDLE"), found("lore")) == ([run.pk], [])
    assert brief_call(run) == "add(…, b=2)"


def test_no_masked_value_matches():
    enqueue(tasks.refuse, "hunter2")
    for value in (
        {"api_key": {"deep": ["hunter2", ORDER]}},
        "postgres://app:hunter2@db/app",
        "https://shop.test/?access_token=hunter2",
        "Authorization: Bearer hunter2",
        ["--password", "hunter2"],
        "mysql -p-hunter2",
    ):
        enqueue(tasks.identity, value)

    guesses = ("hunter2", f"{ORDER}", "password=hunter2", "app:hunter2", "mysql -p", "••••")
    assert [text for text in guesses if found(text)] == []
    assert len(found("postgres://app")) == 1
    assert not Run.objects.filter(CallSearch.of("hunter").candidates())


@pytest.mark.every_database
@pytest.mark.parametrize("has_period", [False, True])
def test_secrets_affect_no_page_count_or_cursor(has_period):
    visible = []
    for _ in range(3):
        visible.insert(0, enqueue(tasks.identity, "hunter2").pk)
        for _ in range(3):
            enqueue(tasks.refuse, "hunter2")
    search = RunSearch(text="hunter2", until=database_now() if has_period else None)

    first, last = search.page(size=2), search.page(size=2, is_last=True)
    second = search.page(size=2, before=first.older)

    assert [run.pk for run in (*first.rows, *second.rows)] == visible
    assert (first.older, second.older, last.newer) == (visible[1], None, visible[1])
    assert search.count_newer(visible[-1]) == 2
    assert [run.pk for run in search.matching()] == visible


def test_every_interface_finds_the_same_runs(client, admin_user):
    wanted = ended(tasks.add, "failed", ORDER)
    ended(tasks.add, "failed", ORDER * 10)
    ended(tasks.refuse, "failed", ORDER)
    limited = make_user("view_run", "view_schedule", "run_schedule")

    assert everywhere(client, admin_user, f"{ORDER}") == [[wanted.pk]] * 5
    for url in ("/cron/runs/", "/admin/distcron/run/", wanted.schedule.get_absolute_url()):
        assert f"add({ORDER})" in client.get(url).text
    listed = cli("runs", "--search", f"a={ORDER}")
    assert f"add({ORDER})" in listed and listed.count(f"{ORDER}") == 1
    assert "1 run matches" in cli("retry", "--all", "--search", f"{ORDER}", "--dry-run")
    assert everywhere(client, limited, f"a={ORDER}") == [[]] * 5
    assert 'id="unsearched-arguments"' in client.get("/cron/runs/?q=x").text


def test_a_match_by_run_id_says_so(admin_client):
    other = ended(tasks.add, "succeeded", "x")
    ended(tasks.add, "succeeded", other.pk)
    note = f"Run {other.pk} matched by its ID."

    response = admin_client.get(f"/cron/runs/?q={other.pk}")
    assert len(response.context["page"].rows) == 2
    assert response.text.count("matched by run ID") == 1
    assert note in admin_client.get(f"/admin/distcron/run/?q={other.pk}").text
    assert note in cli("runs", "--search", f"{other.pk}")
    assert f'"id_match": {other.pk}' in cli("runs", "--search", f"{other.pk}", "--json")
    assert RunSearch(text=f"{other.pk}", states=["failed"]).page().id_match is None


def test_a_tasks_name_finds_it_and_its_successful_runs(admin_client):
    run = ended(tasks.add, "succeeded", 1)

    context = admin_client.get("/cron/runs/?q=sample_tasks.add").context

    assert list(context["page"].rows) == [run]
    assert list(context["matching_tasks"]) == [run.schedule]


def test_a_wide_search_says_how_far_it_looked_and_goes_on(admin_client, monkeypatch):
    monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 2)
    scheduled = make_past_run(make_schedule(), "failed", error=f"No order {ORDER}")
    wanted, *_later = (ended(tasks.add, "succeeded", each) for each in (ORDER, 1, 2))

    first = admin_client.get(f"/cron/runs/?q={ORDER}")
    second = admin_client.get(f"/cron/runs/?q={ORDER}&before={first.context['page'].older}")

    assert "The search stopped at <time" in first.text
    assert (first.context["page"].rows, first.context["behind"].rows) == ([], [scheduled])
    assert second.context["page"].rows == [wanted, scheduled]
    if connection.vendor != "mysql":
        assert found(f"{ORDER}", schedule_id=wanted.schedule_id) == [wanted.pk]


def test_a_damaged_call_is_listed_without_arguments():
    run = enqueue(tasks.add, 1)
    del run.arguments["distcron:call"]["names"]

    assert brief_call(run) == ""
