"""Code that works from a shell works as a job on a default or fresh node, again and again."""

import json
import os
import re
import shutil
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.hosts.environments import Environment
from tests.hosts.project import TIMEOUT
from tests.services import HOST

# Each batch runs every command once and every function ten times.
BATCHES = int(os.environ.get("DISTCRON_WORKLOAD_BATCHES", "20"))
LIBRARIES = Environment(
    "workloads",
    (
        *("django-haystack", "whoosh-reloaded", "django-dbbackup", "django-post-office"),
        *("django-import-export", "easy-thumbnails", "pandas", "openpyxl", "matplotlib"),
        *("reportlab", "requests", "httpx", "aiohttp", "tqdm", "psutil", "scrapy", "loguru"),
    ),
    ("postgres",),
)
FUNCTIONS = [
    *("threaded_fetch", "async_fetch", "shared_loop_fetch", "thumbnails", "pandas_export"),
    *("chart", "pdf_report", "progress_bar", "process_pool", "archive"),
]
# Only a fresh node runs these as a shell does.
STATEFUL = ["crawl", "loguru_lines", "pid_file", "pyplot_chart", "rotating_log", "import_date"]
# The arguments of the Python interpreter.
COMMANDS = {
    "search_index": ["manage.py", "update_index", "--workers=2"],
    "backup": ["manage.py", "dbbackup", "--noinput", "--output-filename=shop.dump"],
    "mail_queue": ["manage.py", "send_queued_mail", "--processes=2"],
    "csv_export": ["manage.py", "export", "CSV", "shop.Product"],
    "static_files": ["manage.py", "collectstatic", "--noinput", "--clear", "--verbosity=0"],
    "script": ["script.py"],
}
SETTINGS = """
import multiprocessing

multiprocessing.set_start_method("fork", force=True)  # Haystack's workers cannot load Django.
INSTALLED_APPS += ["haystack", "dbbackup", "post_office", "import_export", "easy_thumbnails"]
HAYSTACK_CONNECTIONS = {
    "default": {
        "ENGINE": "haystack.backends.whoosh_backend.WhooshEngine",
        "PATH": "out/search_index",
    }
}
files = {"BACKEND": "django.core.files.storage.FileSystemStorage"}
STORAGES = {
    "default": files,
    "dbbackup": files | {"OPTIONS": {"location": "out/backup", "allow_overwrite": True}},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
}
MEDIA_ROOT = "out/thumbnails"
STATIC_ROOT = "out/static_files"
mailer = "django.core.mail.backends.filebased.EmailBackend"
MAILERS = {"default": {"BACKEND": mailer, "OPTIONS": {"file_path": "out/mail_queue"}}}
"""
ROTATING_LOG = """
rotating = {"filename": "out/rotating_log/log", "maxBytes": 50, "backupCount": 9}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {
        "console": {"class": "logging.StreamHandler"},
        "file": {"class": "logging.handlers.RotatingFileHandler", **rotating},
    },
    "loggers": {"ledger": {"handlers": ["console", "file"], "level": "INFO"}},
}
"""
SOURCES = Path(__file__).parent / "sources"
FILES = {
    "shop/jobs.py": (SOURCES / "workload_jobs.py").read_text(),
    "shop/rounds.py": (SOURCES / "workload_rounds.py").read_text(),
    "shop/models.py": """
        from django.db import models

        class Product(models.Model):
            name = models.TextField()
            price = models.IntegerField()

            class Meta:
                ordering = ["pk"]

        class Page(models.Model):
            client = models.TextField()
            url = models.TextField()
            text = models.TextField()
    """,
    "shop/search_indexes.py": """
        from haystack import indexes
        from shop.models import Product

        class ProductIndex(indexes.SearchIndex, indexes.Indexable):
            text = indexes.CharField(document=True, model_attr="name")

            def get_model(self):
                return Product
    """,
    "script.py": """
        import pathlib, sys

        print("début")
        print("no new rates", file=sys.stderr)
        pathlib.Path("out/script/rates.txt").write_text("1.08")
        print("fin")
    """,
}
CALL = """
import asyncio, inspect, json, pathlib
from shop.jobs import {key} as work
result = work()
result = asyncio.run(result) if inspect.iscoroutine(result) else result
pathlib.Path("result.json").write_text(json.dumps(result))
"""
SEARCH = """
from haystack.query import SearchQuerySet
print(*sorted(each.text for each in SearchQuerySet().filter(content="product")))
"""


class Supplier(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.path.encode())

    def log_message(self, *args):
        pass


@pytest.fixture(scope="module")
def supplier():
    with ThreadingHTTPServer((HOST, 0), Supplier) as server:
        server.socket.listen(64)
        threading.Thread(target=server.serve_forever).start()
        yield f"http://{HOST}:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def host(make_module_host, supplier, tmp_path_factory):
    return create_project(make_module_host, supplier, tmp_path_factory)


def create_project(make_host, supplier, tmp_path_factory):
    host = make_host(
        LIBRARIES,
        database="postgresql",
        settings=f"{SETTINGS}SUPPLIER = {supplier!r}",
        files=FILES,
        env={"TMPDIR": str(tmp_path_factory.mktemp("temporary"))},
    )
    del host.env["PYTHONUNBUFFERED"]
    names = [words[1] for words in COMMANDS.values() if words[0] == "manage.py"]
    allowed = {"MANAGEMENT_COMMANDS": names, "SHELL_COMMANDS": [str(host.python)]}
    host.add_settings(f"DISTCRON |= {allowed}")
    host.query(
        "INSERT INTO shop_product (name, price) "
        "SELECT 'product ' || n, n FROM generate_series(1, 10) AS n"
    )
    add_workloads(host, [*FUNCTIONS, *COMMANDS])
    return host


def add_workloads(host, keys):
    host.create_schedules(**{key: {"kind": "manual", **job_fields(host, key)} for key in keys})
    for key in keys:
        (host.path / "out" / key).mkdir(parents=True, exist_ok=True)


@pytest.fixture(scope="module")
def node(host):
    return host.start_node()


@pytest.fixture(scope="module")
def from_shell(host):
    return run_all_in_shell(host, [*FUNCTIONS, *COMMANDS])


def run_all_in_shell(host, keys):
    """Return the result, output and effect of each workload without distcron."""
    host.shell("from shop.rounds import queue_mail; queue_mail()")
    return {key: (*run_in_shell(host, key), take_effect(host, key)) for key in keys}


def job_fields(host, key):
    match COMMANDS.get(key):
        case None:
            return {"job": f"shop.{key}"}
        case ["manage.py", command, *args]:
            arguments = {"command": command, "args": args}
            return {"job": "distcron.management_command", "arguments": arguments}
        case words:
            arguments = {"argv": [str(host.python), *words]}
            return {"job": "distcron.shell_command", "arguments": arguments}


def run_in_shell(host, key):
    """Return the result, and both streams in the order that a terminal shows."""
    host.write("result.json", "null")
    words = COMMANDS.get(key, ["manage.py", "shell", "--no-imports", "-c", CALL.format(key=key)])
    process = subprocess.run(
        [host.python, "-u", *words],
        cwd=host.path,
        env=host.env,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=TIMEOUT,
    )
    assert process.returncode == 0, process.stdout.decode()
    return json.loads((host.path / "result.json").read_text()), process.stdout.decode()


def take_effect(host, key):
    """Remove the workload's files, and return their content without times and random names."""
    directory = host.path / "out" / key
    effect = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    if key == "search_index":
        effect = host.shell(SEARCH)
    elif key == "backup":
        rows = host.run("pg_restore", "--table=shop_product", "--file=-", directory / "shop.dump")
        effect = re.findall(r"product \d+", rows.stdout)
    elif key == "mail_queue":
        effect = sorted(re.findall(rb"To: \S+", b"".join(effect.values())))
    shutil.rmtree(directory)
    directory.mkdir()
    return effect


def play(host, node, rounds):
    """Run each list of workloads side by side, and return the node's usage after each."""
    code = f"""
        import json
        from shop.rounds import play
        print(json.dumps([play(keys, {node.pid}) for keys in {rounds}]))
    """
    return json.loads(host.shell(code))


def comparable(key, output):
    """Drop the prefixes of log records, which a run stores in its own format."""
    lines = re.sub(r"(?m)^(INFO ([\w.]+: )?|\[INFO\].*? PID \d+: )", "", output).split("\n")
    return sorted(lines) if key == "mail_queue" else lines  # its two processes write at once


def assert_like_shell(host, from_shell):
    for key, (result, output, effect) in from_shell.items():
        assert result or output or effect, key
        for run in host.runs(key):
            assert run["state"] == "succeeded", (key, run["error"], run["traceback"])
            assert run["result"] == result, key
            assert comparable(key, run["output"] or "") == comparable(key, output), key
        assert take_effect(host, key) == effect, key


def test_outcome_output_and_effect_are_those_of_a_shell(host, node, from_shell):
    play(host, node, [list(from_shell)])
    assert_like_shell(host, from_shell)
    run = host.runs("progress_bar")[0]
    assert host.manage("schedulerctl", "logs", str(run["id"])).stdout == "100%|██████████| 10/10\n"


def test_last_run_is_like_the_first_and_usage_levels_off(host, node, from_shell):
    usage = []
    for batch in range(BATCHES):
        if 0 < batch == BATCHES - 1:  # so that the effects are those of the last batch
            for key in from_shell:
                take_effect(host, key)
        usage += play(host, node, [list(from_shell), *[FUNCTIONS] * 9])
    host.write("usage.json", json.dumps(usage))
    assert_like_shell(host, from_shell)

    # Replacing a worker would hide its leaks.
    assert not node.events("worker_broken")
    half = len(usage) // 2
    for name in usage[half - 1].keys() & usage[-1].keys():
        values = [each.get(name, 0) for each in usage]
        # Runs do not always overlap in the same way. A leak of one for each command would add ten.
        assert max(values[half:]) <= max(values[:half]) + 6, (name, values)
    # A leak that the garbage collector limits would level off too, but higher.
    assert max(each["connections"] for each in usage) <= 20


def test_a_fresh_node_is_like_a_shell_even_with_state(make_host, supplier, tmp_path_factory):
    host = create_project(make_host, supplier, tmp_path_factory)
    host.write("shop/state.py", (SOURCES / "workload_state.py").read_text())
    host.append("shop/jobs.py", "from shop.state import *")
    add_workloads(host, STATEFUL)
    host.add_settings(ROTATING_LOG)
    expected = run_all_in_shell(host, [*FUNCTIONS, *COMMANDS, *STATEFUL])
    node = host.start_node("--fresh")
    for keys in (list(expected), STATEFUL, STATEFUL):
        (usage,) = play(host, node, [keys])
        assert_like_shell(host, {key: expected[key] for key in keys})
        assert usage["processes"] == 2  # the node and its fork server
