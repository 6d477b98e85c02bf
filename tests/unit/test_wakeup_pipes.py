"""Wake-ups on one host, and the parent's decision to wake its node."""

import os
import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from django.db import connection

from distcron_app.clock import Clock
from distcron_app.locks.wakeup_pipes import PipeListener, can_wake_host, wake_host
from distcron_app.management.parent.children import Sleeper, describe_sleep
from tests.services import wait_for


@pytest.fixture(autouse=True)
def directory(settings, tmp_path):
    """Its path is too long for a socket."""
    path = tmp_path / ("long" * 40) / "locks"
    settings.DISTCRON = settings.DISTCRON | {"LOCK_DIRECTORY": str(path)}
    return path


@pytest.fixture
def listen():
    listeners = []

    def start():
        calls = []
        listeners.append(PipeListener(lambda: calls.append(1)))
        listeners[-1].start()
        return listeners[-1], calls

    yield start
    for listener in listeners:
        listener.close()


def test_a_wakeup_reaches_every_node(listen):
    (_, first), (_, second) = listen(), listen()
    wake_host()
    assert wait_for(lambda: first and second)


def test_without_a_node_nothing_is_created(directory):
    wake_host()
    assert not can_wake_host()
    assert not directory.exists()


def test_a_node_that_does_not_read_never_blocks_the_sender(listen):
    listener, _calls = listen()
    listener.stop()
    with pytest.raises(BlockingIOError):
        while True:
            os.write(listener.descriptor, b"1" * 4096)
    wake_host()
    assert can_wake_host()


def test_the_node_of_another_database_is_left_alone(listen, monkeypatch):
    listen()
    monkeypatch.setitem(connection.settings_dict, "NAME", "another")
    assert not can_wake_host()


def test_only_live_pipes_are_written_to_and_unused_ones_are_removed(listen, tmp_path):
    listener, _calls = listen()
    pipes = Path(listener.path).parent
    listener.close()
    os.mkfifo(pipes / "killed.pipe")
    (pipes / "file.pipe").write_text("")
    (pipes / "link.pipe").symlink_to(pipes / "file.pipe")

    wake_host()
    assert not can_wake_host()
    assert (pipes / "file.pipe").read_text() == ""
    listen()
    assert not (pipes / "killed.pipe").exists()


def test_the_group_of_a_shared_directory_can_send(listen, directory):
    directory.mkdir(parents=True)
    directory.chmod(0o2770)
    pipe = Path(listen()[0].path)
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (pipe.parent, pipe)]
    assert modes == [0o770, 0o660]


def test_a_directory_that_was_private_is_shared_at_the_next_start(listen, directory, monkeypatch):
    listen()[0].close()
    group = 4242 if os.geteuid() == 0 else max([os.getegid(), *os.getgroups()])
    os.chown(directory, -1, group)
    directory.chmod(0o2770)

    def restricted(descriptor, mode, fchmod=os.fchmod):
        """Like systemd's RestrictSUIDSGID."""
        if mode & stat.S_ISGID:
            raise PermissionError
        fchmod(descriptor, mode)

    monkeypatch.setattr(os, "fchmod", restricted)
    pipe = Path(listen()[0].path)
    found = [(each.st_mode & 0o777, each.st_gid) for each in (pipe.parent.stat(), pipe.stat())]
    assert found == [(0o770, group), (0o660, group)]


def test_an_unusable_directory_is_named(listen, directory):
    directory.mkdir(parents=True)
    directory.chmod(0o777)
    listener, _calls = listen()
    assert listener.descriptor is None
    assert "world-writable" in listener.error


class TwoClocks(Clock):
    wall = uptime = 0.0

    def now(self):
        return datetime(2030, 1, 1, tzinfo=UTC) + timedelta(seconds=self.wall)

    def monotonic(self):
        return self.uptime


@pytest.fixture
def asleep(listen):
    """A node that is needed in 600 s, and takes 2 s to load."""
    listener, _calls = listen()
    listener.stop()
    clock = TwoClocks()
    report = describe_sleep("id", 600, listener.path, clock)
    sleeper = Sleeper(report, os.dup(listener.descriptor), clock, load_seconds=2)
    yield sleeper, clock, listener.path
    sleeper.close()


@pytest.mark.parametrize(
    ("wall", "uptime", "is_needed"),
    [
        pytest.param(590, 590, False, id="early"),
        pytest.param(591, 591, True, id="in-time-to-load"),
        pytest.param(591, 1, True, id="paused-or-stepped-forwards"),
        pytest.param(-3000, 591, True, id="stepped-back"),
    ],
)
def test_either_clock_wakes_the_node_in_time_to_load(asleep, wall, uptime, is_needed):
    sleeper, clock, _path = asleep
    clock.wall, clock.uptime = wall, uptime
    assert sleeper.take_wakeup() == is_needed
    assert not sleeper.take_wakeup()


@pytest.mark.parametrize("event", [lambda _path: wake_host(), os.unlink])
def test_a_wakeup_or_the_loss_of_the_pipe_wakes_the_node(asleep, event):
    sleeper, _clock, path = asleep
    assert not sleeper.take_wakeup()
    event(path)
    assert sleeper.take_wakeup()


def test_the_parent_vouches_for_a_node_until_it_should_have_loaded(asleep, monkeypatch, tmp_path):
    sleeper, clock, _path = asleep
    alive = tmp_path / "alive"
    monkeypatch.setenv("DISTCRON_ALIVE_FILE", str(alive))
    touched = []
    for clock.uptime in (1, 600, 629, 631):
        sleeper.take_wakeup()
        sleeper.touch_alive_file()
        touched.append(alive.exists())
        alive.unlink(missing_ok=True)
    assert touched == [True, True, True, False]
