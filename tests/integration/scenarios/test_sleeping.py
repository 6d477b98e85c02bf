"""A sleeping node has the runs and alerts of one that stays awake; see ``sleeping``."""

import os
from datetime import timedelta

import pytest
from django.conf import settings as django_settings
from django.test import override_settings

from distcron_app import schedules
from distcron_app.models import Schedule
from distcron_app.scheduler import sleeping
from distcron_app.scheduler.housekeeping.replanning import REJECTED
from tests.factories import make_node, make_run, make_schedule
from tests.integration.scenarios import driver as driver_module
from tests.integration.scenarios.sleeping import TURN, SleepingDriver, SleepingScenario
from tests.integration.scenarios.values import Fleet

MINUTE = timedelta(minutes=1)
COUNT = int(os.environ.get("DISTCRON_SCENARIOS", "100"))
FIRST = int(os.environ.get("DISTCRON_SCENARIOS_FROM", "0"))
BATCH = 25


@pytest.fixture(autouse=True)
def own_lock_directory(settings, tmp_path):
    settings.DISTCRON = settings.DISTCRON | {"LOCK_DIRECTORY": str(tmp_path / "locks")}


def configure(driver, **values):
    driver._stack.enter_context(override_settings(DISTCRON=django_settings.DISTCRON | values))


def create(driver, minutes=None, **values):
    """Create a schedule that is due after some minutes and then at that interval, or never."""
    timing = {"kind": "manual", "cron": ""}
    if minutes:
        timing |= {"kind": "interval", "interval_seconds": int(minutes * 60)}
        timing |= {"interval_anchor": driver.now - timedelta(seconds=1)}
    return make_schedule(job="scenario.load", arguments={"number": 1}, **timing | values)


def fail(_context, _name, _arguments):
    raise OSError("as the story demands")


def run_for(driver, minutes):
    """Let the node work and sleep. Every job fails."""
    until = driver.now + minutes * MINUTE
    while driver.now < until:
        while started := driver.take_turn():
            for run_id in started:
                driver_module._bodies[:] = [fail]
                driver._nodes[0].finish(run_id)
        driver.try_to_sleep()
        driver.move_to(max(driver.wake.at, driver.now + TURN))


def a_schedule(driver):
    create(driver, 20)
    run_for(driver, 1)


def a_retry(driver):
    schedule = create(driver, max_attempts=2, backoff_delays="600", backoff_jitter="none")
    schedules.run_now(schedule.key)
    run_for(driver, 1)


def a_run_on_a_node_that_dies(driver):
    schedule = create(driver)
    make_run(schedule, "running", attempt=1, node=make_node(lease_seconds=20))
    run_for(driver, 2)


def a_timed_pause(driver):
    schedules.pause(create(driver, 120).key, reason="story", until=driver.now + 10 * MINUTE)
    run_for(driver, 1)


def a_rejected_write(driver):
    configure(driver, NOTIFY=[], NOTIFY_CHANNELS={})
    Schedule.objects.filter(pk=create(driver, 120).pk).mark_invalid(REJECTED % "a trigger")
    run_for(driver, 2)


def a_node_that_has_died(driver):
    """A node that has just started waits for a whole lease before it declares another one dead."""
    driver.take_turn()
    make_node(heartbeat_age_seconds=120)
    driver.try_to_sleep()
    driver.move_to(driver.now + TURN)
    run_for(driver, 1)


def a_ping(driver):
    configure(driver, PING_URL=driver._webhook.url, PING_SECONDS=600)
    run_for(driver, 1)


def a_gathered_alert(driver):
    configure(driver, NOTIFY_GATHER_SECONDS=900)
    create(driver, 2, max_runs=1)
    create(driver, 5, max_runs=1, notify="hook")
    create(driver, 7, max_runs=1, notify="hook")
    run_for(driver, 10)


def a_failure_just_before_its_reminder(driver):
    configure(driver, NOTIFY_REMIND_HOURS=1)
    create(driver, 50)
    run_for(driver, 110)


def the_reminder_of_an_invalid_schedule(driver):
    configure(driver, NOTIFY_REMIND_HOURS=1)
    schedule = create(driver, 120)
    Schedule.objects.filter(pk=schedule.pk)._write(job="scenario.gone")
    Schedule.objects.filter(pk=schedule.pk).mark_invalid("unknown job")
    run_for(driver, 65)


STORIES = {
    "schedule": a_schedule,
    "active_run": a_run_on_a_node_that_dies,
    "queued_run": a_retry,
    "pause": a_timed_pause,
    "rejected_schedule": a_rejected_write,
    "dead_node": a_node_that_has_died,
    "ping": a_ping,
    "message": a_gathered_alert,
    "rescan": a_failure_just_before_its_reminder,
    "stall": the_reminder_of_an_invalid_schedule,
}


def test_each_kind_of_work_has_a_story():
    assert STORIES.keys() == sleeping.WORK.keys()


def play_story(story, webhook):
    with driver_module.new_project(webhook, SleepingDriver) as driver:
        driver.deploy(Fleet(size=1))
        story(driver)
        return driver.sleep_count


@pytest.mark.tier("ci")
@pytest.mark.parametrize("kind", sleeping.WORK)
def test_the_node_sleeps_and_wakes_for_each_kind_of_work(db, webhook, kind):
    assert play_story(STORIES[kind], webhook)


def play(seeds, webhook):
    sleep_count = 0
    for seed in seeds:
        with driver_module.new_project(webhook, SleepingDriver) as driver:
            scenario = SleepingScenario(seed, driver)
            try:
                scenario.play()
            except Exception as error:
                error.add_note("\n".join([f"Seed {seed}", *scenario.log]))
                raise
            sleep_count += driver.sleep_count
    assert sleep_count


@pytest.mark.tier("ci")
def test_one_scenario(db, webhook):
    play([1], webhook)


@pytest.mark.tier("scale")
@pytest.mark.parametrize("first", range(FIRST, FIRST + COUNT, BATCH))
def test_many_scenarios(db, webhook, first):
    play(range(first, min(first + BATCH, FIRST + COUNT)), webhook)
