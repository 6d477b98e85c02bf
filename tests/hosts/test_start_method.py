"""Projects with common libraries fork. In the others, loading a worker is not a run's duration."""

import json
import sys

import pytest

from tests.hosts.environments import Environment

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="Only Linux forks.")

# NumPy and SciPy each bring an OpenBLAS, of which some builds deadlock after a fork.
IMAGING = Environment("imaging", ("Pillow", "numpy", "scipy", "threadpoolctl"))
TRACKER = """
    import atexit, pathlib

    EVENTS = []

    @atexit.register
    def deliver():
        for event in EVENTS:
            with open(pathlib.Path(__file__).parents[1] / "events", "a") as file:
                print(event, file=file)
"""
LIBRARIES = """
    import atexit, shutil, sys, tempfile
    import PIL.Image

    sys.path.append(str(BASE_DIR / "site-packages"))
    from tracker import EVENTS

    if not (BASE_DIR / "logo.png").exists():
        PIL.Image.effect_noise((300, 300), 99).save(BASE_DIR / "logo.png")
    LOGO = PIL.Image.open(BASE_DIR / "logo.png")
    CACHE = tempfile.mkdtemp(dir=BASE_DIR)
    atexit.register(shutil.rmtree, CACHE)
"""
LIBRARY_JOBS = """
    import os, random
    from django.conf import settings
    from distcron_app import job

    @job
    def draw(name):
        settings.EVENTS.append(name)
        assert os.path.isdir(settings.CACHE)
        assert settings.LOGO.resize((8, 8)).size == (8, 8)
        return random.random()
"""
# The node has a thread and one core. Its workers load only while the file "hold" is absent.
SLOW_LOAD = """
    import os, threading, time

    threading.Thread(target=threading.Event().wait, name="agent", daemon=True).start()
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    if "DISTCRON_SPAWNED_WORKER" in os.environ and (BASE_DIR / "hold").exists():
        (BASE_DIR / f"loading-{os.getpid()}").touch()
        while (BASE_DIR / "hold").exists():
            time.sleep(0.02)
    if "DISTCRON_SPAWNED_WORKER" in os.environ and (BASE_DIR / "broken").exists():
        raise SystemExit(9)
"""
SLOW_JOBS = """
    from distcron_app import job

    @job
    def nothing():
        pass
"""


def start_method(host):
    result = host.manage("schedulerctl", "doctor", "--json", check=False)
    findings = json.loads(result.stdout)["findings"]
    return next(each for each in findings if each["code"] == "host.start_method")


def test_workers_are_forked_with_pillow_and_harmless_exit_handlers(make_host):
    files = {"site-packages/tracker.py": TRACKER}
    host = make_host(IMAGING, settings=LIBRARIES, jobs=LIBRARY_JOBS, files=files)
    options = {
        "own-1": {"isolation": "own"},
        "own-2": {"isolation": "own"},
        "thread": {},
        "timeout": {"run_timeout_seconds": 600},
    }
    host.create_schedules(
        **{key: {"job": "shop.draw", "arguments": {"name": key}, **options[key]} for key in options}
    )

    output = host.manage("runscheduler", "--once", "--processes=1", "--threads=1").stdout

    assert "spawn" not in output
    runs = host.runs()
    assert [run["state"] for run in runs] == ["succeeded"] * 4, runs
    assert len({run["result"] for run in runs}) == 4
    assert sorted((host.path / "events").read_text().split()) == list(options)
    assert start_method(host)["text"] == "workers are forked"


@pytest.mark.parametrize(
    ("generator", "method", "distinct"),
    [
        ("import random; RANDOM = random.Random()", "auto", 2),
        ("import random; RANDOM = random.Random(7)", "auto", 1),
        ("import numpy; RANDOM = numpy.random.default_rng()", "auto", 2),
        ("import numpy.random as RANDOM", "fork", 2),
        ("import numpy.random as RANDOM; RANDOM.seed(7)", "fork", 1),
    ],
)
def test_workers_draw_numbers_as_new_interpreters_would(make_host, generator, method, distinct):
    jobs = """
        from django.conf import settings
        from distcron_app import job

        @job
        def draw():
            return settings.RANDOM.random()
    """
    settings = f"{generator}; DISTCRON = {{'WORKER_START_METHOD': {method!r}}}"
    host = make_host(IMAGING, settings=settings, jobs=jobs)
    host.create_schedules(**{key: {"job": "shop.draw", "isolation": "own"} for key in "ab"})

    host.manage("runscheduler", "--once", "--processes=1")

    assert len({run["result"] for run in host.runs()} - {None}) == distinct


def test_a_job_with_four_openblas_threads_finishes(make_host):
    jobs = """
        import numpy, scipy.linalg, threadpoolctl
        from distcron_app import job

        threadpoolctl.threadpool_limits(4)

        @job
        def factor():
            return int(scipy.linalg.lu_factor(numpy.eye(200))[0].sum())
    """
    host = make_host(IMAGING, jobs=jobs)
    host.create_schedules(shared="shop.factor", own={"job": "shop.factor", "isolation": "own"})
    assert "OpenBLAS" in host.manage("runscheduler", "--once", "--processes=1").stdout
    assert [run["result"] for run in host.runs()] == [200, 200]


@pytest.fixture(scope="module")
def spawning(make_module_host):
    host = make_module_host(database="postgresql", settings=SLOW_LOAD, jobs=SLOW_JOBS)
    host.start_node("--processes=1", "--threads=8")
    return host


def test_runs_wait_for_one_loading_worker_per_core_and_start_afterwards(spawning):
    (spawning.path / "hold").touch()
    timed = {"job": "shop.nothing", "run_timeout_seconds": 600}
    schedules = {"a": timed, "b": timed, "c": {**timed, "delivery": "transactional"}}
    spawning.create_schedules(**schedules)

    def runs():
        return [run for run in spawning.runs() if run["key"] in schedules]

    spawning.wait_for(lambda: [run["state"] for run in runs()] == ["claimed"] * 3)
    spawning.create_schedules(thread="shop.nothing")
    spawning.wait_for_runs("thread")
    assert len(spawning.wait_for(lambda: list(spawning.path.glob("loading-*")))) == 1
    (spawning.path / "hold").unlink()

    spawning.wait_for(lambda: [run["state"] for run in runs()] == ["succeeded"] * 3)
    for run in runs():
        assert run["first_started_at"] == run["started_at"] <= run["finished_at"]
        assert run["started_at"] > spawning.runs("thread")[0]["finished_at"]


def test_a_run_fails_if_its_worker_cannot_load_the_project(spawning):
    (spawning.path / "broken").touch()
    spawning.create_schedules(broken={"job": "shop.nothing", "isolation": "own"})
    (run,) = spawning.wait_for_runs("broken")
    (spawning.path / "broken").unlink()
    assert run["state"] == "failed"
    assert "failed to start (exit code 9)" in run["error"]


def test_doctor_gives_the_cause_cost_and_remedy_of_spawning(spawning):
    finding = start_method(spawning)
    assert finding["level"] == "ok"
    for part in ("spawned (thread 'agent')", "s of CPU time", " MB", "WORKER_START_METHOD"):
        assert part in finding["text"]
