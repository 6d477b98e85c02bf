"""What a library does on import decides whether the node may fork. The libraries are simulated."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="Only Linux forks.")

LIBRARY = """
import pathlib

def deliver(): pathlib.Path("delivered").write_text("twice")

class Client:
    def close(self): deliver()
"""
PROJECT = """
def clean(): pass

class Cleaner:
    def __call__(self): pass
"""
# Each case runs in its own fork of a new interpreter, which has none of pytest's threads.
PROGRAM = """
import asyncio, atexit, ctypes, gc, json, os, pathlib, shutil, socket, sys, threading
import random, tempfile
from functools import partial
import library, shop
from django.conf import settings

settings.configure()
from distcron_app.workers.fork_safety import forking

libc = ctypes.CDLL(None)

def native_thread(name):
    thread = ctypes.c_ulong()
    libc.pthread_create(ctypes.byref(thread), None, libc.pause, None)
    libc.pthread_setname_np(thread, name)
    return thread

def stop_before_fork(thread):
    running = [thread]
    def stop():
        while running:
            libc.pthread_cancel(thread)
            libc.pthread_join(running.pop(), None)
    os.register_at_fork(before=stop)

def python_thread(name):
    threading.Thread(target=threading.Event().wait, name=name, daemon=True).start()

def loop_reading(descriptor):
    loop = asyncio.new_event_loop()
    loop.add_reader(descriptor, print)
    return loop

def read_in_two_workers():
    pathlib.Path("input").write_text("skip, rest")
    file = open("input", "rb", 0)
    file.read(6)
    read, write = os.pipe()
    loop, seen = asyncio.new_event_loop(), []
    loop.add_reader(read, lambda: seen.append(os.read(read, 9)))
    forking.detach_from_node(keep=-1)
    for data in (b"first", b"second"):
        if pid := os.fork():
            os.waitpid(pid, 0)
            continue
        forking.renew_shared_state()
        os.write(write, data)
        pathlib.Path("from-file").write_bytes(file.read())
        if data == b"second":
            loop.run_until_complete(loop.run_in_executor(None, int))
            pathlib.Path("from-loop").write_bytes(b"".join(seen))
        os._exit(0)

def count_scans():
    events = []
    sys.addaudithook(lambda event, arguments: events.append(event))
    forking.fork_hazards()
    print(json.dumps(["scans", events.count("gc.get_objects")]))

gc.freeze()  # makes each search of the heap short
for key, code in json.loads(sys.argv[1]).items():
    if pid := os.fork():
        os.waitpid(pid, 0)
        continue
    exec(code)
    print(json.dumps([key, forking.fork_hazards()]), flush=True)
    os._exit(0)
"""
RANDOM = ["random.Random() instance"]
OTEL = "python_thread('OtelBatchSpanRecordProcessor')"


def handler(package, name):
    return [f"atexit handler of {package!r} ({name})"]


CASES = {
    "function of a library": ("atexit.register(library.deliver)", handler("library", "deliver")),
    "method of a library": (
        "atexit.register(library.Client().close)",
        handler("library", "Client.close"),
    ),
    "function of the project": ("atexit.register(shop.clean)", handler("shop", "clean")),
    "partial of the project": ("atexit.register(partial(shop.clean))", handler("shop", "clean")),
    "object of the project": ("atexit.register(shop.Cleaner())", handler("shop", "Cleaner")),
    "handler in C": (
        "atexit.register(open('log', 'w').write, 'end')",
        handler("builtins", "TextIOWrapper.write"),
    ),
    "handler of a listed package": ("import loguru", []),
    "temporary directory": ("os.mkdir('cache'); atexit.register(shutil.rmtree, 'cache')", []),
    "native thread": ("native_thread(b'pool')", ["native thread 'pool'"]),
    "native thread that stops for a fork": ("stop_before_fork(native_thread(b'pool'))", []),
    "random generator": ("OWN = random.Random()", RANDOM),
    "random generator in an object": (
        "OWN = [type('Dice', (random.Random,), {})().choice]",
        RANDOM,
    ),
    "generators of the standard library": ("OWN = random.SystemRandom(); tempfile.mktemp()", []),
    "generator for the names of semaphores": (
        "from multiprocessing.synchronize import SemLock; next(SemLock._rand)",
        [],
    ),
    "jemalloc": ("native_thread(b'jemalloc_bg_thd')", []),
    "thread": ("python_thread('sender')", ["thread 'sender'"]),
    "OpenTelemetry": (f"{OTEL}; os.register_at_fork(after_in_child=lambda: {OTEL})", []),
    "thread that is about to end": ("threading.Timer(0.01, int).start()", []),
    "thread that starts after a fork": (
        "os.register_at_fork(after_in_child=lambda: python_thread('sender'))",
        ["a thread that starts after a fork"],
    ),
    "idle loop": ("LOOP = loop_reading(os.pipe()[0])", []),
    "loop with a socket": (
        "PAIR = socket.socketpair(); LOOP = loop_reading(PAIR[0])",
        ["open sockets"],
    ),
    "loop with the pipe of another process": (
        "read, write = os.pipe(); os.close(write); LOOP = loop_reading(read)",
        ["open sockets"],
    ),
}


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("trials")
    (path / "site-packages").mkdir()
    (path / "site-packages" / "library.py").write_text(LIBRARY)
    (path / "shop.py").write_text(PROJECT)
    return path


@pytest.fixture(scope="module")
def hazards(directory):
    cases = {key: code for key, (code, _expected) in CASES.items()}
    cases["workers"] = "read_in_two_workers()"
    cases["count scans"] = "count_scans()"
    paths = [str(Path(__file__).parents[4]), str(directory), str(directory / "site-packages")]
    program = f"import sys; sys.path[:0] = {paths!r}\n{PROGRAM}"
    command = [sys.executable, "-c", program, json.dumps(cases)]
    output = subprocess.check_output(command, cwd=directory, text=True, timeout=120)
    return dict(map(json.loads, output.splitlines()))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("key", CASES)
def test_hazards(hazards, key):
    assert hazards[key] == CASES[key][1]


def test_the_check_lists_the_heap_only_for_buffers_and_generators(hazards):
    assert hazards["scans"] == 2


@pytest.mark.usefixtures("hazards")
def test_the_check_runs_no_exit_handler(directory):
    assert (directory / "cache").exists()
    assert not (directory / "delivered").exists()


@pytest.mark.usefixtures("hazards")
def test_a_loop_gets_only_the_events_of_its_own_worker(directory):
    assert (directory / "from-loop").read_text() == "second"


@pytest.mark.usefixtures("hazards")
def test_each_worker_continues_a_file_from_the_position_of_the_node(directory):
    assert (directory / "from-file").read_text() == "rest"
