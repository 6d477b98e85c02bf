"""File locks between processes."""

import sys

import pytest
from site_driver import TIMEOUT

from distcron_app.locks.file import FileLockBackend

HOLD = """
import time
from distcron_app.locks import lock
with lock("export", ttl=3600):
    print("held", flush=True)
    time.sleep(900)
"""
TRY = "from distcron_app.locks import lock; lock('export', wait=%d, busy='skip')(print)('got it')"
COUNT = """
import time
from pathlib import Path
from distcron_app.locks.file import FileLockBackend
backend, counter = FileLockBackend("locks"), Path("counter")
print("ready", flush=True)
while not counter.exists():
    time.sleep(0.01)
for _ in range(100):
    while not (leases := backend.acquire({"counter": "me"}, 60_000)):
        backend.held()
    counter.write_text(counter.read_text() + "x")
    assert backend.release(leases.values())
"""


@pytest.fixture
def backends(tmp_path):
    pair = [FileLockBackend(str(tmp_path / "locks")) for _ in range(2)]
    yield pair
    for backend in pair:
        backend.close()


def test_a_killed_holder_frees_its_lock(site):
    holder = site.spawn("manage.py", "shell", "-c", HOLD)
    site.wait_for(lambda: "held" in holder.output)
    assert site.shell(TRY % 0) == ""
    assert "export" in site.manage("schedulerctl", "locks")

    holder.kill()

    assert site.shell(TRY % 30) == "got it"


def test_competing_processes_lose_no_update(site):
    processes = [site.spawn("-c", COUNT) for _ in range(3)]
    site.wait_for(lambda: all(each.output for each in processes))
    site.append("counter")
    assert [each.output for each in processes if each.wait(TIMEOUT)] == []
    assert len((site.path / "counter").read_text()) == 300
    assert list((site.path / "locks").iterdir()) == []


def test_any_name_is_a_lock_of_its_own(backends):
    first, second = backends
    names = ["a:b", "a:c", "con", "nul", "a/b", "a\\b", "*?", "日本語", "x" * 300]
    if sys.platform != "darwin":  # where such names share a lock
        names += ["Report", "report"]
    wanted = dict.fromkeys(names, "me")
    assert first.acquire(wanted, 60_000).keys() == wanted.keys()
    assert second.acquire(wanted, 60_000) == {}
    assert {each.name: each.owner_token for each in second.held()} == wanted


def test_a_forced_release_frees_the_name_at_once(backends):
    first, second = backends
    leases = first.acquire({"name": "first"}, 60_000)
    assert second.force_release("name")
    assert second.acquire({"name": "second"}, 60_000)
    assert first.renew(leases.values(), 60_000) == {}
    assert first.inspect(["name"])["name"].owner_token == "second"


def test_a_minimum_hold_outlasts_its_holder(backends):
    first, second = backends
    assert first.release_after(first.acquire({"name": "first"}, 1000)["name"], 60_000)
    assert second.acquire({"name": "second"}, 1000) == {}
