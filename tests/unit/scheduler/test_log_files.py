"""A file handler follows a rotation by another process."""

import logging
import os
import queue
from logging import FileHandler
from logging.handlers import (
    MemoryHandler,
    QueueListener,
    RotatingFileHandler,
    TimedRotatingFileHandler,
    WatchedFileHandler,
)

import pytest

from distcron_app.workers.output.log_records import follow_rotations

FULL = "x" * 100


class PrivateHandler(FileHandler):
    def _open(self):
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        return os.fdopen(os.open(self.baseFilename, flags, 0o600), "a")


class DatedHandler(FileHandler):
    def _open(self):
        return open(f"{self.baseFilename}.today", "w")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "log"


@pytest.fixture
def make(path):
    handlers = []

    def make(kind=FileHandler, **options):
        handlers.append(kind(path, **options))
        follow_rotations()
        return handlers[-1]

    yield make
    for handler in handlers:
        handler.close()


def log(handler, text="ours"):
    handler.handle(logging.makeLogRecord({"msg": text, "levelno": logging.ERROR}))


def rotate(path):
    path.rename(f"{path}.1")
    path.write_text("theirs\n")


def files(path):
    return {each.name: each.read_text().split() for each in path.parent.iterdir()}


@pytest.mark.parametrize("delay", [False, True])
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        (FileHandler, {}),
        (FileHandler, {"mode": "w"}),
        (WatchedFileHandler, {}),
        (RotatingFileHandler, {"maxBytes": 103, "backupCount": 1}),
    ],
)
def test_records_go_to_the_new_file(make, path, kind, options, delay):
    handler = make(kind, delay=delay, **options)
    log(handler, FULL)
    rotate(path)
    log(handler)
    assert files(path) == {"log": ["theirs", "ours"], "log.1": [FULL]}


@pytest.mark.parametrize("has_logged", [False, True])
@pytest.mark.parametrize("delay", [False, True])
def test_a_timed_rotation_is_not_repeated(make, path, delay, has_logged):
    path.touch()
    handler = make(TimedRotatingFileHandler, when="D", delay=delay)
    if has_logged:
        log(handler)
    handler.rolloverAt -= 2 * handler.interval
    rotate(path)
    log(handler)
    assert files(path)["log"] == ["theirs", "ours"]


def test_a_timed_rotation_that_is_due_happens(make, path):
    handler = make(TimedRotatingFileHandler, when="D", utc=True)
    path.write_text("old")
    os.utime(path, (0, 0))
    log(handler, "first")
    assert files(path) == {"log": ["first"], "log.1970-01-01": ["old"]}
    handler.rolloverAt -= 2 * handler.interval
    log(handler, "second")
    assert files(path)["log"] == ["second"]


def test_the_size_includes_the_records_of_others(make, path):
    handler = make(RotatingFileHandler, maxBytes=103, backupCount=1)
    path.write_text(FULL)
    log(handler)
    assert files(path) == {"log": ["ours"], "log.1": [FULL]}


def test_a_truncated_file_gets_no_hole(make, path):
    handler = make(mode="w")
    log(handler, FULL)
    path.write_text("")
    log(handler)
    assert files(path) == {"log": ["ours"]}


@pytest.mark.parametrize(
    "wrap",
    [lambda to: MemoryHandler(1, target=to), lambda to: QueueListener(queue.Queue(), to)],
    ids=["buffer", "queue"],
)
def test_an_indirect_handler_follows_too(make, path, wrap):
    front = wrap(make())
    rotate(path)
    log(front)
    assert files(path)["log"] == ["theirs", "ours"]


def test_a_subclass_creates_the_missing_file_in_its_own_way(make, path):
    handler = make(PrivateHandler)
    path.unlink()
    log(handler)
    assert (files(path), path.stat().st_mode & 0o777) == ({"log": ["ours"]}, 0o600)


def test_a_subclass_keeps_a_file_with_another_name(make, path):
    handler = make(DatedHandler)
    log(handler, "first")
    log(handler, "second")
    assert files(path) == {"log.today": ["first", "second"]}


@pytest.mark.parametrize("target", ["missing/log", os.devnull])
def test_the_old_file_is_kept_if_the_new_one_is_unusable(make, path, target):
    handler = make()
    old = path.rename(f"{path}.1")
    path.symlink_to(target)
    log(handler)
    assert old.read_text() == "ours\n"


def test_a_handler_gets_one_check(make):
    handler = make()
    follow_rotations()
    assert len(handler.filters) == 1
