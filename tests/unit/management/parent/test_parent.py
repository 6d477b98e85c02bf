"""The steps of the parent of ``--with``, ``--sleep`` and ``--reload``."""

import json
import os

import pytest

from distcron_app.management.parent import lifeline
from distcron_app.management.parent.alarm import AlarmPlan
from distcron_app.platforms.origin import Invocation
from tests.unit.management.parent.fake_children import Family


@pytest.fixture
def site():
    family = Family()
    family.report(ready=True)
    return family


@pytest.fixture
def pipe(tmp_path):
    return tmp_path / "pipe"


@pytest.fixture
def alarm(tmp_path):
    sender = Invocation(["sh", "-c", "cat >request"], {**os.environ}, tmp_path)
    with open(tmp_path / "state", "wb") as state:
        yield AlarmPlan(sender=sender, request={}, state_file=state.fileno())


@pytest.mark.parametrize(("name", "code"), [("SIGTERM", 0), ("SIGINT", 3), ("SIGQUIT", 0)])
def test_the_site_stays_up_until_the_node_has_drained(site, name, code):
    site.send(name)
    site.after(24)
    assert (site.node.signals, site.server.signals) == (["SIGTERM"], [])
    assert site.exit(site.node, code) is None
    assert site.server.signals == ["SIGTERM"]
    assert site.exit(site.server, 143) == code


def test_the_server_is_stopped_after_the_drain_period_and_reported_once_if_slow():
    site = Family(drain_seconds=25)
    site.send("SIGTERM")
    site.after(25)
    site.after(34)
    assert (site.server.signals, site.events) == (["SIGTERM"], [])
    site.after(1)
    site.after(100)
    assert (len(site.logged("server_not_stopping")), site.server.code) == (1, None)


def test_only_a_later_second_signal_stops_both_at_once(site):
    site.send("SIGTERM")
    site.send("SIGTERM")
    site.after(1)
    assert (site.node.signals, site.server.code) == (["SIGTERM"], None)
    site.send("SIGTERM")
    assert (site.node.signals, site.server.code) == (["SIGTERM"] * 2, 137)
    assert site.exit(site.node, 130) == 130


def test_the_exit_of_the_server_drains_the_node_and_gives_the_exit_code(site):
    assert site.exit(site.server, 7) is None
    site.send("SIGTERM")
    assert site.node.signals == ["SIGTERM"]
    assert site.exit(site.node, 0) == 7


def test_a_crash_of_a_stable_server_leaves_the_node_running_but_a_second_one_does_not(site):
    site.after(60)
    site.exit(site.server, 137)
    site.after(59)
    assert (len(site.servers), site.node.signals) == (2, [])
    assert len(site.logged("server_restarting")) == 1
    site.exit(site.server, 3)
    site.after(60)
    assert site.node.signals == ["SIGTERM"]


@pytest.mark.parametrize("code", [0, 143])
def test_a_clean_stop_of_a_stable_server_ends_the_command(site, code):
    site.after(60)
    site.exit(site.server, code)
    assert (len(site.servers), site.exit(site.node, 0)) == (1, code)


def test_by_default_the_site_stays_up_for_a_long_drain_and_stops_within_an_hour(site):
    site.send("SIGTERM")
    site.after(3539)
    assert site.server.signals == []
    site.after(1)
    assert site.server.signals == ["SIGTERM"]
    site.exit(site.server, 0)
    site.after(10)
    assert (len(site.servers), site.exit(site.node, 3)) == (1, 3)


@pytest.mark.parametrize(("is_stopped", "code"), [(False, 7), (True, 0)])
def test_a_server_that_exits_is_started_again_for_the_rest_of_a_long_drain(site, is_stopped, code):
    if is_stopped:
        site.send("SIGTERM")
    site.exit(site.server, code)
    site.after(5)
    site.after(3000)
    assert [child.signals for child in (*site.servers, site.node)] == [[], [], ["SIGTERM"]]
    site.exit(site.node, 0)
    assert site.server.signals == ["SIGTERM"]
    assert site.exit(site.server, 143) == code


def test_a_server_that_does_not_stay_up_ends_a_long_drain(site):
    site.exit(site.server, 7)
    site.after(5)
    site.exit(site.server, 1)
    site.after(24)
    assert site.node.signals == ["SIGTERM"]
    site.after(1)
    site.after(1)
    assert (site.node.signals, len(site.logged("server_down"))) == (["SIGTERM"] * 2, 1)
    assert site.exit(site.node, 130) == 7


def test_an_explicit_drain_period_is_kept_after_the_server_has_exited():
    site = Family(drain_seconds=600)
    site.exit(site.server, 7)
    site.after(599)
    assert (len(site.servers), site.node.signals) == (1, ["SIGTERM"])


def test_sighup_reaches_only_the_server_which_is_restarted_if_it_dies(site):
    site.send("SIGHUP")
    site.exit(site.server, 129)
    assert [child.signals for child in (*site.servers, site.node)] == [["SIGHUP"], [], []]


def test_sighup_from_a_closing_terminal_is_a_stop(site):
    site.has_terminal = True
    site.after(1)
    site.has_terminal = False
    site.send("SIGHUP")
    assert (site.node.signals, site.server.signals) == (["SIGTERM"], [])


def test_a_loading_node_is_not_asked_for_its_status():
    site = Family()
    site.send("SIGUSR1")
    site.report(ready=True)
    site.send("SIGUSR1")
    assert site.node.signals == ["SIGUSR1"]


def test_restarts_back_off_until_a_node_has_lived_for_a_minute(site):
    for seconds in (1, 2, 4, 8, 16, 30, 30):
        site.exit(site.node, 1)
        site.after(seconds - 0.5)
        assert site.node.code == 1
        site.after(0.5)
        assert site.node.code is None
    site.after(60)
    site.exit(site.node, 1)
    assert site.logged("node_restarting")[-1]["seconds"] == 1


def test_a_process_that_cannot_be_created_is_tried_again(site):
    site.exit(site.node, 1)
    site.spawn_error = OSError("out of memory")
    site.after(1)
    site.spawn_error = None
    site.after(2)
    assert (len(site.logged("node_not_started")), site.node.code) == (1, None)


def test_a_drained_node_stays_stopped_and_does_not_give_the_exit_code(site):
    site.exit(site.node, 3)
    assert (site.after(3600), len(site.nodes)) == (None, 1)
    site.send("SIGTERM")
    assert site.exit(site.server, 0) == 0


@pytest.mark.parametrize("server", [False, True])
def test_an_edit_restarts_the_node_after_its_drain_or_an_error_in_the_code(server):
    site = Family(server=server, reloads=True)
    site.sources.has_changed = True
    site.after(1)
    assert [node.signals for node in site.nodes] == [["SIGTERM"]]
    site.exit(site.node, 0)
    site.exit(site.node, 1)
    assert (site.after(3600), len(site.nodes)) == (None, 2)
    site.sources.has_changed = True
    assert (site.after(1), len(site.nodes)) == (None, 3)


def test_reload_alone_forwards_stop_signals_and_returns_the_nodes_code():
    site = Family(server=False, reloads=True)
    site.send("SIGINT")
    assert site.node.signals == ["SIGINT"]
    assert "SIGHUP" not in site.parent.handlers()
    assert site.exit(site.node, 6) == 6


def test_without_a_server_a_first_node_that_fails_ends_the_command():
    site = Family(server=False, sleeps=True)
    assert site.exit(site.node, 6) == 6


def test_a_sleeper_is_woken_ahead_of_its_time_and_restarted_until_it_is_ready(pipe):
    site = Family(server=False, sleeps=True)
    site.after(2)
    site.fall_asleep(pipe, seconds=600)
    assert (site.after(590), len(site.nodes)) == (None, 1)
    site.after(1)
    site.exit(site.node, 1)
    site.after(1)
    woken = {lifeline.SLEEPER_VARIABLE: "sleeper"}
    assert [node.environment for node in site.nodes] == [{}, woken, woken]
    assert pipe.exists()
    site.report(ready=True)
    assert not pipe.exists()


def test_a_sleeper_that_was_drained_wakes_and_ends_the_command(pipe):
    site = Family(server=False, sleeps=True)
    site.fall_asleep(pipe)
    pipe.write_text("1")
    site.after(0)
    assert (site.exit(site.node, 0), len(site.nodes)) == (0, 2)


def test_the_stop_of_a_sleeper_is_recorded_while_the_server_stops(pipe):
    site = Family(sleeps=True)
    site.send("SIGTERM")
    site.fall_asleep(pipe)
    assert site.server.signals == ["SIGTERM"]
    assert site.exit(site.server, 0) is None
    assert (site.node.environment, site.node.signals) == ({lifeline.STOP_VARIABLE: "sleeper"}, [])
    assert site.exit(site.node, 0) == 0
    assert not pipe.exists()


def test_a_wake_that_hangs_is_killed_reported_at_once_and_restarted(pipe, alarm, tmp_path):
    site = Family(sleeps=True, load_limit_seconds=120, alarm=alarm)
    site.fall_asleep(pipe)
    site.after(3600)
    site.after(119)
    assert site.node.code is None
    site.after(1)
    site.after(1)
    site.report(ready=True)
    site.after(3600)
    assert [node.code for node in site.nodes] == [0, 137, None]
    assert json.loads((tmp_path / "request").read_text())["failure"]["error"] == "node_not_ready"


def test_a_slow_project_gets_more_time_until_it_loads_quickly_again():
    site = Family(server=False, sleeps=True, load_limit_seconds=120)
    for _second in range(2765):
        assert site.after(1) is None
    site.report(ready=True)
    site.exit(site.node, 1)
    for _second in range(130):
        site.after(1)
    limits = [fields["seconds"] for fields in site.logged("node_not_ready")]
    assert limits == [120, 240, 480, 960, 960, 120]


def test_the_first_node_of_a_command_that_loaded_slowly_has_more_time():
    site = Family(load_limit_seconds=120, launch_seconds=65)
    site.after(259)
    assert site.node.code is None
    site.after(1)
    assert site.node.code == 137


def test_a_hung_load_cannot_block_a_stop_for_ever():
    site = Family(server=False, sleeps=True, load_limit_seconds=120)
    site.send("SIGTERM")
    assert site.after(120) == 0


@pytest.mark.parametrize(("drain_seconds", "limit"), [(0, 15), (40, 40), (None, 25)])
def test_recording_a_stop_has_the_drain_period_and_leaves_the_pipe_if_it_fails(
    pipe, drain_seconds, limit
):
    site = Family(server=False, sleeps=True, drain_seconds=drain_seconds)
    site.fall_asleep(pipe)
    site.send("SIGTERM")
    assert site.after(limit - 1) is None
    assert site.after(1) == 0
    assert (site.node.code, pipe.exists()) == (137, True)


def test_the_alert_has_the_recipients_of_the_last_node_that_worked(alarm, tmp_path):
    site, audiences = Family(alarm=alarm), [[0, "siti@example.com", ""]]
    site.report(ready=True, audiences=audiences)
    for _attempt in range(2):
        site.exit(site.node, 1)
        site.after(60)
    assert json.loads((tmp_path / "request").read_text())["audiences"] == audiences
