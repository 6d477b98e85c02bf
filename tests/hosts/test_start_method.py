"""Projects with common libraries fork. In the others, loading a worker is not a run's duration."""

import gzip
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.hosts.environments import Environment

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="Only Linux forks.")

LIBRARIES = ("Pillow", "numpy", "scipy", "pandas", "pyarrow", "matplotlib", "scikit-learn", "nltk")
SCIENCE = Environment("science", (*LIBRARIES, "boto3"))
IMPORTS = """
    import atexit, shutil, tempfile
    import boto3, matplotlib.pyplot, nltk, pandas, PIL.Image, pyarrow.parquet
    import scipy.stats, sklearn.ensemble

    if not (BASE_DIR / "logo.png").exists():
        PIL.Image.effect_noise((300, 300), 99).save(BASE_DIR / "logo.png")
    LOGO = PIL.Image.open(BASE_DIR / "logo.png")
    CACHE = tempfile.mkdtemp(dir=BASE_DIR)
    atexit.register(shutil.rmtree, CACHE)
"""
LIBRARY_JOBS = """
    import io, os
    import matplotlib.pyplot, pandas, scipy.stats
    from django.conf import settings
    from distcron_app import job

    @job
    def draw():
        assert os.path.isdir(settings.CACHE)
        assert settings.LOGO.resize((8, 8)).size == (8, 8)
        table = pandas.read_parquet(io.BytesIO(pandas.DataFrame({"sales": [1, 2]}).to_parquet()))
        table.plot().figure.savefig(io.BytesIO())
        return float(scipy.stats.norm.rvs())
"""
# Like many libraries, this one delivers its buffered data in an exit handler.
TRACKER = """
    import atexit

    EVENTS = []

    @atexit.register
    def deliver():
        with open("events", "a") as file:
            print(*EVENTS, file=file)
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


def run_twice(host, job):
    """Run the job in two new workers, and return the node's output and the results."""
    host.create_schedules(**{key: {"job": job, "isolation": "own"} for key in "ab"})
    output = host.manage("runscheduler", "--once").stdout
    runs = host.runs()
    assert [run["state"] for run in runs] == ["succeeded"] * 2, runs
    return output, [run["result"] for run in runs]


def test_workers_are_forked_with_common_libraries(make_host):
    host = make_host(SCIENCE, settings=IMPORTS, jobs=LIBRARY_JOBS)

    output, (first, second) = run_twice(host, "shop.draw")

    assert "spawn" not in output
    assert first != second
    assert start_method(host)["text"] == "workers are forked"


def test_an_unknown_exit_handler_delivers_the_data_of_spawned_workers(make_host):
    jobs = """
        import tracker
        from distcron_app import job

        @job
        def track():
            tracker.EVENTS.append("sale")
    """
    host = make_host(jobs=jobs, files={"tracker.py": TRACKER})

    output, _results = run_twice(host, "shop.track")

    assert "spawn (atexit handler of 'tracker' (deliver))" in output
    assert (host.path / "events").read_text().split() == ["sale", "sale"]


@pytest.mark.parametrize(
    ("generator", "is_spawned", "distinct"),
    [
        ("import random; DRAW = random.Random().random", True, 2),
        ("import random; DRAW = random.Random(7).random", True, 1),
        ("import numpy; DRAW = numpy.random.default_rng().random", True, 2),
        ("import numpy; DRAW = lambda rng=numpy.random.default_rng(): rng.random()", True, 2),
        ("import numpy; DRAW = numpy.random.random", False, 2),
        ("import numpy; DRAW = numpy.random.random; numpy.random.seed(7)", False, 1),
    ],
)
def test_workers_draw_numbers_as_new_interpreters_would(make_host, generator, is_spawned, distinct):
    jobs = """
        from django.conf import settings
        from distcron_app import job

        @job
        def draw():
            return settings.DRAW()
    """
    output, results = run_twice(make_host(SCIENCE, settings=generator, jobs=jobs), "shop.draw")

    assert ("spawn" in output, len(set(results))) == (is_spawned, distinct)


def test_forked_workers_use_openblas_after_the_node_has(make_host):
    # In OpenBLAS 0.3.30, lu_factor() deadlocked after a fork. NumPy and SciPy each bring a copy.
    jobs = """
        import numpy, scipy.linalg, threadpoolctl
        from distcron_app import job

        threadpoolctl.threadpool_limits(4)

        @job
        def factor():
            matrix = numpy.linalg.inv(numpy.eye(200) @ numpy.eye(200))
            return int(scipy.linalg.lu_factor(matrix)[0].sum())

        factor()
    """
    output, results = run_twice(make_host(SCIENCE, jobs=jobs), "shop.factor")

    assert "spawn" not in output
    assert results == [200, 200]


def test_workers_are_spawned_after_the_node_has_used_gnu_openmp(make_host):
    jobs = """
        import numpy, sklearn.cluster
        from distcron_app import job

        @job
        def cluster():
            return len(sklearn.cluster.KMeans(3).fit(numpy.random.rand(5000, 4)).cluster_centers_)

        cluster()
    """
    host = make_host(SCIENCE, jobs=jobs, env={"OMP_NUM_THREADS": "2"})

    output, results = run_twice(host, "shop.cluster")

    assert "spawn (native thread" in output
    assert results == [3, 3]


@pytest.fixture
def sentry():
    """Provide a DSN and the items that it receives. Like Sentry, it keeps connections open."""
    items = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            items.extend(map(json.loads, body.splitlines()))
            self.send_response(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://key@127.0.0.1:{server.server_port}/1", items
        server.shutdown()


@pytest.mark.parametrize("rate", [None, 1.0])
@pytest.mark.parametrize("early", [[], ["loaded"]])
def test_sentry_gets_each_event_of_forked_workers_once(make_host, sentry, rate, early):
    dsn, items = sentry
    settings = f"""
        import sentry_sdk, sys

        sentry_sdk.init({dsn!r}, traces_sample_rate={rate})
        for message in {early} if "runscheduler" in sys.argv else []:
            sentry_sdk.capture_message(message)
    """
    jobs = """
        import sentry_sdk
        from distcron_app import job

        @job
        def report():
            sentry_sdk.capture_message("ran")
    """
    output, _results = run_twice(make_host(settings=settings, jobs=jobs), "shop.report")

    assert "spawn" not in output
    assert sorted(item["message"] for item in items if "message" in item) == [*early, "ran", "ran"]
    spans = [span["span_id"] for item in items for span in item.get("items", ())]
    assert len(spans) == len(set(spans))
    assert bool(spans) is bool(rate)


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


def test_a_run_fails_if_its_worker_cannot_load_the_project(make_host):
    host = make_host(settings=SLOW_LOAD, jobs=SLOW_JOBS)
    host.start_node()
    (host.path / "broken").touch()
    # The first run uses up the spare worker, which has already loaded the project.
    for key in ("spare", "broken"):
        host.create_schedules(**{key: {"job": "shop.nothing", "isolation": "own"}})
        (run,) = host.wait_for_runs(key)
    assert run["state"] == "failed"
    assert "failed to start (exit code 9)" in run["error"]


def test_doctor_gives_the_cause_cost_and_remedy_of_spawning(spawning):
    finding = start_method(spawning)
    assert finding["level"] == "ok"
    for part in ("spawned (thread 'agent')", "s of CPU time", " MB", "WORKER_START_METHOD"):
        assert part in finding["text"]
