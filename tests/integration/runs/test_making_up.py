"""A run that makes up for a chained run has its parent and its idempotency key."""

import pytest
from django.contrib.auth import get_user
from django.core import serializers
from django.urls import reverse

from distcron_app import schedules
from distcron_app.models import ChainStart, Run, RunDay
from distcron_app.operations.runs import retry_run, run_now
from distcron_app.operations.tokens import create_token
from distcron_app.queries.history.reruns import count_made_up, find_rerun
from distcron_app.testing import run_due
from tests.integration.runs.public_jobs import DAILY, DAY, NINE, SECOND, link, recording
from tests.integration.schedulerctl import ctl

AUTHOR = {"actor": "siti", "via": "code"}
FORM = {"idempotency_key": "a" * 32, "nominal_at": NINE.isoformat()}


def failed_children(*parents, when=None, failures=None):
    """Let each parent start a run of "report" that fails. Return the contexts and the runs."""
    seen = recording("report", when, failures=failures or len(parents), overlap="queue_all")
    for key in parents:
        recording(key)
        link(key, "report")
    run_due(NINE)
    return seen, list(Run.objects.filter(trigger="chain", state="failed").order_by("pk"))


def work(ctx):
    return ctx.parent, ctx.idempotency_key, ctx.scheduled_at


def by_retry_page(client, run):
    Run.objects.filter(pk=run.pk).update(arguments={"typo": 1})
    data = FORM | {"use_current": "yes"}
    client.post(reverse("distcron:run_again", args=[run.pk]), data)


def by_run_page(client, run):
    client.post(f"{reverse('distcron:run_now', args=[run.schedule_id])}?like={run.pk}", FORM)


def by_admin(client, run):
    data = FORM | {"ids": run.schedule_id, "confirm": "yes"}
    client.post(reverse("admin:distcron_schedule_act", args=["run"]), data)


def by_api(client, _run):
    _token, text = create_token(get_user(client), "script", **AUTHOR)
    client.post(
        "/cron/api/schedules/report/run",
        {"nominal_at": NINE.isoformat()},
        content_type="application/json",
        headers={"Authorization": f"Bearer {text}"},
    )


def by_cli(_client=None, _run=None):
    ctl("run", "report", "--at", NINE.isoformat(), "--behind")


def by_python(_client, run):
    run_now(run.schedule, nominal_at=NINE, **AUTHOR)


@pytest.mark.parametrize(
    "repeat", [by_retry_page, by_run_page, by_admin, by_api, by_cli, by_python]
)
def test_every_interface_keeps_them(admin_client, repeat):
    seen, [failed] = failed_children("load")

    repeat(admin_client, failed)
    [new] = run_due()

    assert (new.trigger, work(seen[1])) == ("manual", work(seen[0]))
    assert find_rerun(failed) == new


@pytest.mark.every_database
@pytest.mark.parametrize("repeat", [by_retry_page, by_run_page])
def test_a_page_makes_up_only_for_its_own_run(admin_client, repeat):
    seen, [first, second] = failed_children("load", "other")

    repeat(admin_client, second)
    run_due()

    assert work(seen[2]) == work(seen[1])
    assert (find_rerun(first), count_made_up([first.pk, second.pk])) == (None, 1)


@pytest.mark.every_database
def test_requests_for_a_shared_time_take_each_run_in_turn_and_never_get_a_new_key():
    seen, _runs = failed_children("load", "other")
    for _ in range(3):
        by_cli()
    run_due()
    assert [work(ctx) for ctx in seen[2:]] == [work(seen[index]) for index in (0, 1, 1)]


def test_a_whole_second_finds_the_skipped_child_of_a_manual_run(clock):
    recording("load", None)
    seen = recording("report", None, paused=True)
    link("load", "report")
    clock.move_to(NINE + SECOND / 4)
    parent = schedules.run_now("load")
    run_due()

    by_cli()
    [new] = run_due()

    assert (seen[0].parent.run_id, seen[0].scheduled_at) == (parent.pk, NINE + SECOND / 4)
    assert find_rerun(Run.objects.get(state="skipped")) == new


@pytest.mark.parametrize("at", [None, NINE + SECOND, NINE])
def test_other_manual_runs_have_no_parent_and_make_up_for_nothing(at):
    seen, [failed] = failed_children("load", when=DAILY, failures=2)

    run_now(failed.schedule, nominal_at=at, **AUTHOR)
    run_due()

    assert (seen[2].parent, find_rerun(failed), count_made_up([failed.pk])) == (None, None, 0)


@pytest.mark.parametrize("is_natural", [False, True])
def test_they_outlast_the_earlier_runs_and_a_dump(is_natural):
    seen, _runs = failed_children("load", failures=2)
    by_cli()
    [new] = run_due()
    own = ChainStart.objects.filter(pk=new.pk)
    dump = serializers.serialize("json", own, use_natural_foreign_keys=is_natural)
    Run.objects.exclude(pk=new.pk).delete()
    ChainStart.objects.all().delete()
    next(serializers.deserialize("json", dump)).save()
    assert own.get().schedule_id is None

    retry_run(new, **AUTHOR)
    run_due()

    assert work(seen[2]) == work(seen[0])


@pytest.mark.every_database
def test_it_is_still_a_manual_run_for_last_success_at(clock):
    seen, _runs = failed_children("load")
    by_cli()
    run_due()
    run_due(NINE + 3 * DAY)
    assert seen[2].last_success_at is None

    schedules.update("report", keep_days=1)
    ctl("prune", "--yes")

    assert RunDay.objects.get(schedule__key="report", succeeded=1).last_success_at is None
