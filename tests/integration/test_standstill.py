"""The admin and the command line say when nothing will run."""

from datetime import timedelta

import pytest

from distcron_app.database.instants import database_now
from tests.factories import make_node, make_past_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

LIST = "/admin/distcron/schedule/"
JOB = "project.demo.heartbeat"
NO_NODE, MAINTENANCE, NO_RUN = "No scheduler is running.", "Maintenance mode:", "no upcoming runs"
PAST = "2020-01-01T00:00Z"


def test_the_admin_has_the_dashboards_banners(admin_client):
    run = make_past_run(make_schedule())
    ctl("maintenance", "on", "--reason", "<b>upgrade")
    pk = run.schedule_id

    for url in (
        LIST,
        f"{LIST}{pk}/change/",
        f"{LIST}act/run/?ids={pk}",
        f"/admin/distcron/run/{run.pk}/change/",
    ):
        text = admin_client.get(url).text
        assert (text.count(NO_NODE), text.count(MAINTENANCE)) == (1, 1), url
        assert "&lt;b&gt;upgrade" in text


@pytest.mark.parametrize(("age", "is_missed"), [(30, False), (3600, True)])
def test_a_triggered_project_is_only_warned_of_a_missed_trigger(
    admin_client, settings, age, is_missed
):
    settings.DISTCRON = {**settings.DISTCRON, "TRIGGER_INTERVAL_SECONDS": 60}
    make_schedule("close")
    make_node(state="stopped", heartbeat_age_seconds=age)

    for text in (admin_client.get(LIST).text, ctl("list").error, ctl("run", "close").error):
        assert (NO_NODE in text, "runscheduler --once" in text) == (is_missed, is_missed)


def test_commands_warn_on_standard_error_only():
    run = make_past_run(make_schedule("close"), "failed")
    ctl("maintenance", "on", "--reason", "upgrade")

    for line in (
        "list",
        "show close",
        "next close",
        "forecast",
        f"retry {run.pk}",
        "run close --behind",
        f"add new {JOB} @daily",
        "edit close --set notes=x",
        "resume close --reason x",
        "backfill close --from 2025-01-01 --to 2025-01-01 --reason x --yes",
    ):
        answer = ctl(*line.split(), "--json")
        assert (answer.code, answer.data["verb"]) == (0, line.split()[0])
        assert (answer.error.count(MAINTENANCE), answer.error.count("runscheduler")) == (1, 1), line
    assert ctl("list", "--quiet").error == ctl("next", "0 2 * * *").error == ""


@pytest.mark.parametrize(
    ("setting", "warns"),
    [(f"run_at={PAST}", True), ("run_at=2090-01-01T00:00Z", False), ("kind=manual", False)],
)
def test_saving_a_schedule_without_a_run_to_come_warns(setting, warns):
    make_schedule("old")
    for command in (["add", "new", JOB], ["edit", "old"]):
        for flags in (["--dry-run"], []):
            answer = ctl(*command, "--set", setting, *flags)
            assert (answer.code, NO_RUN in answer.error) == (0, warns)


def test_an_end_and_an_open_pause_leave_no_run_to_come():
    make_schedule("ended")
    make_schedule("paused", state="paused")
    make_schedule("timed", state="paused", paused_until=database_now() + timedelta(days=1))

    assert NO_RUN in ctl("edit", "ended", "--set", f"ends_at={PAST}").error
    assert NO_RUN not in ctl("edit", "ended", "--set", "ends_at=", "--dry-run").error
    assert "until the schedule is resumed" in ctl("edit", "paused", "--set", "notes=x").error
    assert NO_RUN not in ctl("edit", "timed", "--set", "notes=x").error


@pytest.mark.parametrize(
    ("year", "button", "warns"),
    [(2020, "_save", True), (2020, "_paused", True), (2090, "_paused", False)],
)
def test_the_admin_warns_of_a_one_off_in_the_past(admin_client, year, button, warns):
    data = {"name": "Once", "key": "once", "job": JOB, "timezone": "UTC", "kind": "once"}

    response = admin_client.post(
        f"{LIST}add/", data | {"run_at": f"{year}-01-01T02:00", button: "1"}, follow=True
    )

    assert response.redirect_chain
    assert (NO_RUN in response.text) == warns
