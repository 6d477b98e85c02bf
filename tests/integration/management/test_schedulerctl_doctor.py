"""``schedulerctl doctor`` against real servers with good and bad settings."""

import math
import os
import pty
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.db import connection
from django.test import override_settings
from django_redis import get_redis_connection

from distcron_app.checks.doctor import database_rules, schedules
from distcron_app.checks.doctor.nodes import check_nodes
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.locks.wakeup_pipes import PipeListener
from distcron_app.models import Schedule
from distcron_app.queries.cluster.nodes import read_membership
from project.service_urls import cache_settings
from tests.factories import make_invoice_schedule, make_node, make_past_run
from tests.integration.schedulerctl import Answer, ctl
from tests.messages import has_terms
from tests.services import wait_for
from tests.services.postgres import postgres_cluster
from tests.services.redis import RedisServer, redis_server
from tests.sizes import size
from tests.terminal import read_terminal

ROOT = Path(__file__).resolve().parents[3]
DOCTOR_PAGE = (ROOT / "docs/reference/doctor.md").read_text()
pytestmark = pytest.mark.django_db

NOBODY = "redis://127.0.0.1:1/0"


def doctor(*words: str) -> Answer:
    return ctl("doctor", "--json", *words)


def findings_with_code(answer: Answer, code: str) -> list[tuple[str, str | None]]:
    """Return level and subject of each finding with that code."""
    return [
        (finding["level"], finding["subject"])
        for finding in answer.data["findings"]
        if finding["code"] == code
    ]


def level(answer: Answer, code: str) -> str | None:
    findings = findings_with_code(answer, code)
    assert len(findings) <= 1, findings
    return findings[0][0] if findings else None


@contextmanager
def locks_on(*urls: str, **settings: Any) -> Iterator[None]:
    """Use these Redis servers for locks; additional ones form a quorum."""
    caches = cache_settings(urls[0])
    for number, url in enumerate(urls[1:], 1):
        caches[f"quorum-{number}"] = cache_settings(url)["distcron"]
    names = [f"quorum-{number}" for number in range(1, len(urls))]
    values = {"LOCK_BACKEND": "redis", "QUORUM_ALIASES": names} | settings
    with override_settings(CACHES=caches, DISTCRON=values):
        yield


@pytest.fixture(scope="module")
def good_redis() -> Iterator[RedisServer]:
    with redis_server(appendonly=True) as server:
        yield server


@pytest.fixture
def healthy(good_redis: RedisServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    # A slow reply would look like a clock offset.
    monkeypatch.setattr("distcron_app.checks.doctor.redis_rules.CLOCK_LIMIT_SECONDS", 60.0)
    make_node("web-1")
    with locks_on(good_redis.url):
        yield


# --- exit codes and output --------------------------------------------------------------


def test_it_exits_with_0_if_all_checks_pass(healthy: None) -> None:
    answer = doctor()

    assert (answer.code, answer.data["healthy"], answer.data["problems"]) == (0, True, 0)


def test_json_has_the_documented_keys(healthy: None) -> None:
    document = doctor().data

    (keys,) = {tuple(finding) for finding in document["findings"]}
    assert list(document)[:2] == ["version", "verb"]
    assert (document["version"], document["verb"]) == (1, "doctor")
    for key in (*list(document)[2:], *keys):
        assert f"`{key}`" in DOCTOR_PAGE
    areas = {finding["area"] for finding in document["findings"]}
    assert areas == {
        *("settings", "database", "redis", "clocks", "nodes", "schedules", "host", "timing")
    }


def test_without_a_node_it_exits_with_1_and_shows_the_fix() -> None:
    answer = ctl("doctor")

    assert answer.code == 1
    assert answer.error.startswith("1 problem, ")
    (place,) = [n for n, line in enumerate(answer.lines) if line.startswith("✖ problem  nodes ")]
    finding, effect, fix = answer.lines[place : place + 3]
    assert "no nodes" in finding
    assert "No jobs" in effect
    assert has_terms(fix, ("fix:", "manage.py runscheduler"))


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("flags", "code"), [((), 0), (("--strict",), 1)])
def test_warnings_count_with_strict_alone(healthy: None, flags: tuple[str, ...], code: int) -> None:
    make_node("web-2", version="9.9.9")

    answer = doctor(*flags)

    assert level(answer, "nodes.versions") == "warning"
    assert (answer.code, answer.data["healthy"]) == (code, code == 0)


def test_passed_checks_of_one_subject_form_one_paragraph(healthy: None) -> None:
    lines = [line for line in ctl("doctor").lines if line.startswith("✔ ok       redis")]

    assert len(lines) == 1
    assert "primary server · maxmemory" in lines[0]


def test_unusable_settings_are_findings_and_nothing_else_is_asked() -> None:
    with override_settings(DISTCRON={"THREDS": 3, "PROCESSES": 0}):
        answer = doctor()

    assert answer.code == 1
    assert {finding["code"] for finding in answer.data["findings"]} == {"distcron.E001"}
    assert answer.data["problems"] == 2


@pytest.mark.tier("ci")
def test_system_checks_are_findings(healthy: None, good_redis: RedisServer) -> None:
    caches = cache_settings(good_redis.url)
    caches["distcron"]["OPTIONS"]["SOCKET_TIMEOUT"] = 5
    with override_settings(CACHES=caches):
        answer = doctor()

    assert level(answer, "distcron.W010") == "warning"
    assert level(answer, "settings.checks") is None


# --- Redis ------------------------------------------------------------------------------


def test_a_good_redis(healthy: None) -> None:
    answer = doctor()

    codes = {
        finding["code"]: finding["level"]
        for finding in answer.data["findings"]
        if finding["area"] == "redis" and finding["code"] != "redis.latency"
    }
    assert codes == dict.fromkeys(
        (
            *("redis.version", "redis.role", "redis.eviction", "redis.persistence"),
            *("redis.access", "redis.clock", "redis.lock", "redis.stuck"),
        ),
        "ok",
    )
    assert findings_with_code(answer, "redis.latency")[0][1] == "distcron"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("options", "code", "expected"),
    [
        (
            ("--maxmemory", "20mb", "--maxmemory-policy", "allkeys-lru"),
            "redis.eviction",
            "problem",
        ),
        (("--maxmemory", "20mb", "--maxmemory-policy", "noeviction"), "redis.eviction", "ok"),
        (("--maxmemory", "200mb"), "redis.memory", "ok"),
        ((), "redis.persistence", "warning"),
        (("--save", "3600 1"), "redis.persistence", "warning"),
        (("--appendonly", "yes"), "redis.persistence", "ok"),
        (("--protected-mode", "no"), "redis.access", "ok"),
        (("--maxclients", "1"), "redis.clients", "warning"),
    ],
)
def test_a_setting_of_redis(options: tuple[str, ...], code: str, expected: str) -> None:
    make_node("web-1")
    with redis_server(*options) as server, locks_on(server.url):
        answer = doctor()

    assert level(answer, code) == expected
    assert answer.code == (1 if answer.data["problems"] else 0)
    assert answer.data["problems"] == (expected == "problem")


@pytest.mark.tier("ci")
def test_a_redis_whose_memory_is_nearly_full() -> None:
    make_node("web-1")
    with redis_server() as server, locks_on(server.url):
        doctor()  # the connection and the scripts take their memory
        with server.client() as client:
            client.config_set("maxmemory", round(client.info()["used_memory"] * 1.05))
        answer = doctor()

    assert level(answer, "redis.memory") == "warning"


@pytest.mark.tier("ci")
def test_a_password_is_used_and_seen(good_redis: RedisServer) -> None:
    make_node("web-1")
    with redis_server() as server:
        with server.client() as client:
            client.config_set("requirepass", "s3cret")
        with locks_on(f"redis://:s3cret@127.0.0.1:{server.port}/0"):
            answer = doctor()
        with locks_on(server.url):
            refused = doctor()

    assert (answer.code, level(answer, "redis.access")) == (0, "ok")
    texts = [finding["text"] for finding in answer.data["findings"]]
    assert "authentication is required" in texts
    assert (refused.code, level(refused, "redis.answers")) == (6, "problem")
    assert "s3cret" not in answer.out + refused.out


@pytest.mark.tier("ci")
def test_a_replica_takes_no_locks(good_redis: RedisServer) -> None:
    make_node("web-1")
    with redis_server("--replicaof", "127.0.0.1", str(good_redis.port)) as replica:
        with good_redis.client() as client:
            wait_for(lambda: client.info()["connected_slaves"] == 1, 30, "the replica")
        with locks_on(replica.url):
            answer = doctor()
        with locks_on(good_redis.url):
            primary = doctor()

    assert answer.code == 1
    assert (level(answer, "redis.role"), level(answer, "redis.lock")) == ("problem", "problem")
    assert (level(primary, "redis.role"), level(primary, "redis.replicas")) == ("ok", "warning")


@pytest.fixture
def unsaving_redis() -> Iterator[RedisServer]:
    """Yield a Redis that refuses writes, since its last save has failed."""
    with redis_server("--save", "3600 1") as server:
        (server.folder / "dump.rdb").mkdir()
        with server.client() as client:
            client.bgsave()
            wait_for(lambda: client.info()["rdb_last_bgsave_status"] == "err", 30, "the save")
        yield server
        # On a normal shutdown it would try to save first.
        server.kill9()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("health_check_interval", [0, 15])
def test_a_redis_that_cannot_save_refuses_locks(
    unsaving_redis: RedisServer, health_check_interval: int
) -> None:
    make_node("web-1")
    caches = cache_settings(unsaving_redis.url)
    options = caches["distcron"]["OPTIONS"]
    options["CONNECTION_POOL_KWARGS"]["health_check_interval"] = health_check_interval
    with locks_on(unsaving_redis.url), override_settings(CACHES=caches):
        answer = doctor()

    assert (answer.code, level(answer, "redis.lock")) == (1, "problem")
    # The health check is a PING, which is rejected before any other command is sent.
    expected = None if health_check_interval else "problem"
    assert level(answer, "redis.saving") == expected
    assert "MISCONF" in answer.out


def test_a_dead_redis_is_a_finding_and_the_rest_continues() -> None:
    make_node("web-1")
    with locks_on(NOBODY):
        answer = doctor()

    assert (answer.code, findings_with_code(answer, "redis.answers")) == (
        6,
        [("problem", "distcron")],
    )
    assert level(answer, "nodes.alive") == "ok"
    assert level(answer, "schedules.state") == "ok"


def test_a_hung_redis_costs_a_moment(good_redis: RedisServer) -> None:
    make_node("web-1")
    with redis_server() as server, locks_on(server.url):
        server.pause()
        answer = doctor()
        server.resume()

    assert (answer.code, findings_with_code(answer, "redis.answers")) == (
        6,
        [("problem", "distcron")],
    )


def test_an_alias_without_a_client() -> None:
    make_node("web-1")
    with override_settings(CACHES={}, DISTCRON={"LOCK_BACKEND": "redis"}):
        answer = doctor()

    assert answer.code == 1
    assert findings_with_code(answer, "redis.alias") == [("problem", "distcron")]


def test_commands_that_are_refused_are_one_warning() -> None:
    make_node("web-1")
    hidden = [*("--rename-command", "CONFIG", ""), *("--rename-command", "INFO", "")]
    hidden += ["--rename-command", "ACL", ""]
    with redis_server(*hidden, appendonly=True) as server, locks_on(server.url):
        answer = doctor()

    assert answer.code == 0
    assert level(answer, "redis.readable") == "warning"
    assert level(answer, "redis.lock") == "ok"
    assert level(answer, "redis.access") == "ok"
    assert level(answer, "redis.persistence") is None


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("doctors_own", "code", "readable"), [(True, 0, None), (False, 0, "warning")]
)
def test_the_documented_acl_is_enough(doctors_own: bool, code: int, readable: str | None) -> None:
    make_node("web-1")
    (line,) = [
        block
        for block in DOCTOR_PAGE.replace("\\\n", " ").split("\n")
        if block.startswith("ACL SETUSER")
    ]
    words = [word.replace("PASSWORD", "pw") for word in shlex.split(line.replace(">", "'>'"))]
    if not doctors_own:
        words = [word for word in words if word not in ("+info", "+config|get", "+acl|getuser")]
    with redis_server(appendonly=True) as server:
        with server.client() as client:
            client.execute_command(*words)
        with locks_on(f"redis://distcron:pw@127.0.0.1:{server.port}/0"):
            answer = doctor()

    assert (answer.code, level(answer, "redis.readable")) == (code, readable)
    assert level(answer, "redis.lock") == "ok"


def test_an_acl_without_the_scripts_is_a_problem() -> None:
    make_node("web-1")
    with redis_server(appendonly=True) as server:
        with server.client() as client:
            client.acl_setuser(
                "narrow", enabled=True, passwords=["+pw"], keys=["*"], commands=["+@all", "-eval"]
            )
        with locks_on(f"redis://narrow:pw@127.0.0.1:{server.port}/0"):
            answer = doctor()

    assert (answer.code, level(answer, "redis.lock")) == (1, "problem")


@pytest.mark.tier("ci")
def test_a_lock_that_never_ends(healthy: None) -> None:
    client = get_redis_connection("distcron")
    key = "{distcron:lock}:schedule:7"
    client.set(key, "planted")
    client.sadd("{distcron:lock}-names", key)

    answer = doctor()

    client.delete(key, "{distcron:lock}-names")
    assert (answer.code, findings_with_code(answer, "redis.stuck")) == (
        0,
        [("warning", "distcron")],
    )
    assert level(doctor(), "redis.stuck") == "ok"


def test_doctor_leaves_no_keys_in_redis(healthy: None) -> None:
    client = get_redis_connection("distcron")
    client.flushdb()

    doctor()

    assert client.keys("{distcron:lock}:*") == []
    assert client.scard("{distcron:lock}-names") == 0


def test_latency_sample_lasts_the_requested_time(healthy: None) -> None:
    answer = doctor("--redis-latency", "0.3")

    (latency,) = [each for each in answer.data["findings"] if each["code"] == "redis.latency"]
    pings = int(latency["text"].rpartition(" ")[2].rstrip(")"))
    assert 1 <= pings <= 30


# --- a quorum ---------------------------------------------------------------------------


@pytest.fixture(scope="module")
def instances() -> Iterator[list[RedisServer]]:
    with redis_server() as a, redis_server() as b, redis_server() as c:
        yield [a, b, c]


@pytest.mark.tier("ci")
def test_a_quorum_that_has_just_started(
    good_redis: RedisServer, instances: list[RedisServer]
) -> None:
    make_node("web-1")
    with locks_on(good_redis.url, *(each.url for each in instances), LOCK_TTL_SECONDS=3600.0):
        answer = doctor()

    assert level(answer, "quorum.instances") == "ok"
    assert level(answer, "quorum.independent") == "ok"
    assert level(answer, "quorum.restarted") == "warning"
    subjects = {subject for _level, subject in findings_with_code(answer, "redis.version")}
    assert subjects == {"distcron", "quorum-1", "quorum-2", "quorum-3"}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("urls", "code", "expected"),
    [((0, 1, None), 1, "warning"), ((0, None, None), 6, "problem")],
)
def test_a_quorum_that_misses_instances(
    good_redis: RedisServer,
    instances: list[RedisServer],
    urls: tuple[int | None, ...],
    code: int,
    expected: str,
) -> None:
    make_node("web-1")
    given = [NOBODY if place is None else instances[place].url for place in urls]
    with locks_on(good_redis.url, *given):
        answer = doctor()

    assert (answer.code, level(answer, "quorum.instances")) == (code, expected)
    assert [each for each, _subject in findings_with_code(answer, "redis.answers")] == [
        "problem" for place in urls if place is None
    ]


@pytest.mark.tier("ci")
def test_two_instances_on_one_server(good_redis: RedisServer, instances: list[RedisServer]) -> None:
    make_node("web-1")
    a, b, _c = instances
    with locks_on(good_redis.url, a.url, b.url, b.url_of(1)):
        answer = doctor()

    assert (answer.code, level(answer, "quorum.independent")) == (1, "problem")


# --- the database -----------------------------------------------------------------------


def test_a_good_database(healthy: None) -> None:
    answer = doctor()

    for code in ("database.migrations", "database.durability"):
        assert level(answer, code) == "ok", code
    assert level(answer, "database.read_only") is None


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("limit_ms", "expected"), [(math.inf, "ok"), (0.0, "warning")])
def test_response_time_is_compared_with_the_limit(healthy, monkeypatch, limit_ms, expected):
    # The real limit would make the result depend on the machine's load.
    monkeypatch.setattr(database_rules, "SLOW_MS", limit_ms)

    assert level(doctor(), "database.answers") == expected


def test_each_fix_is_listed_once(healthy: None) -> None:
    Schedule.objects.all().delete()
    for batch, key in enumerate(("first", "second")):
        schedule = make_invoice_schedule(key, arguments={"batch": batch})
        long_ago = database_now() - timedelta(hours=1)
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=long_ago)
    answer = ctl("doctor", "--fix-hints")
    assert answer.code == 1
    hints = [line for line in answer.lines if line.startswith("schedules")]
    (hint,) = [line for line in hints if "schedulerctl sync" not in line]
    assert "free slots" in hint


@pytest.mark.tier("ci")
@pytest.mark.databases("postgresql", "sqlite")  # MySQL cannot roll back DROP INDEX
def test_a_missing_index_is_named(healthy: None) -> None:
    assert level(doctor(), "database.indexes") == "ok"
    with connection.cursor() as cursor:
        cursor.execute("DROP INDEX distcron_run_ended")
    answer = doctor()
    assert findings_with_code(answer, "database.indexes") == [("warning", None)]
    assert "distcron_run_ended" in answer.out


# Misconfigurations for each database: statements, the expected code and its level.
SPOILED: dict[str, list[tuple[str, str, str]]] = {
    "postgresql": [
        ("SET synchronous_commit = off", "database.durability", "warning"),
        (
            "SET default_transaction_isolation = 'repeatable read'",
            "database.isolation",
            "problem",
        ),
    ],
    "mysql": [
        (
            "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            "database.isolation",
            "problem",
        ),
    ],
    "sqlite": [
        ("PRAGMA synchronous=NORMAL", "database.durability", "problem"),
        ("PRAGMA journal_mode=MEMORY", "database.journal", "warning"),
    ],
}


@pytest.fixture
def only_connection(healthy: None, tmp_path: Path) -> Iterator[None]:
    """Use a copy of a SQLite file, which cannot leave WAL mode while other threads use it."""
    name = connection.settings_dict["NAME"]
    if connection.vendor == "sqlite":
        with connection.cursor() as cursor:
            cursor.execute("VACUUM INTO %s", [str(tmp_path / "copy.sqlite3")])
        connection.close()
        connection.settings_dict["NAME"] = str(tmp_path / "copy.sqlite3")
    yield
    connection.close()
    connection.settings_dict["NAME"] = name


@pytest.mark.every_database
@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("only_connection")
@pytest.mark.parametrize(("statement", "code", "expected"), SPOILED[connection.vendor])
def test_a_spoiled_session(healthy: None, statement: str, code: str, expected: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement)
    try:
        answer = doctor()
    finally:
        connection.close()  # the next connection uses the configured settings

    assert (answer.code, level(answer, code)) == (int(expected == "problem"), expected)
    assert level(doctor(), code) in (None, "ok")


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.databases("mysql")
def test_a_table_without_transactions(healthy: None) -> None:
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE distcron_planted (id int) ENGINE=MyISAM")
    try:
        answer = doctor()
    finally:
        with connection.cursor() as cursor:
            cursor.execute("DROP TABLE distcron_planted")

    assert level(answer, "database.engine") == "problem"
    assert level(doctor(), "database.engine") is None


@pytest.mark.parametrize(
    ("kind", "expected"), [("ext4", "warning"), ("nfs4", "problem"), ("", "problem")]
)
def test_sqlite_on_several_hosts_is_a_problem_unless_its_disk_is_local(
    healthy, monkeypatch, kind, expected
):
    monkeypatch.setattr("distcron_app.locks.lock_directory._filesystem_type", lambda path: kind)
    make_node("web-2", host="app-2")

    answer = doctor()

    findings = [(expected, "SQLite")] if connection.vendor == "sqlite" else []
    assert findings_with_code(answer, "nodes.one_machine") == findings
    assert answer.code == findings.count(("problem", "SQLite"))


def test_containers_that_share_the_lock_directory_are_one_machine(settings, tmp_path, request):
    settings.DISTCRON = {"LOCK_BACKEND": "file", "LOCK_DIRECTORY": str(tmp_path)}

    def is_reported():
        findings = check_nodes(get_config(), read_membership(), vendor="sqlite")
        return "nodes.one_machine" in {finding.code for finding in findings}

    reported = []
    make_node("a", host="container-a")
    make_node("b", host="container-b")
    for _node in range(2):
        pipe = PipeListener(lambda: None)
        request.addfinalizer(pipe.close)
        pipe.start()
        reported.append(is_reported())
    make_node("celery", host="elsewhere", is_celery=True)
    assert [*reported, is_reported()] == [True, False, True]


def test_pending_migrations(healthy: None) -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            "DELETE FROM django_migrations WHERE app = 'distcron' AND name <> '0001_initial'"
        )
    answer = doctor()

    assert (answer.code, level(answer, "database.migrations")) == (1, "problem")


# --- as a subprocess ----------------------------------------------------------------------


@pytest.fixture
def environment(tmp_path: Path, good_redis: RedisServer) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "DJANGO_SETTINGS_MODULE": "project.settings",
        "DATABASE_URL": f"sqlite://{tmp_path}/db.sqlite3",
        "REDIS_URL": good_redis.url,
        "DISTCRON_DATA_DIR": str(tmp_path),
        "PYTHONIOENCODING": "utf-8",
    }


@pytest.fixture
def migrated(tmp_path: Path, copy_database) -> None:
    copy_database(tmp_path)


def run_doctor(environment: dict[str, str], *words: str, **changes: str) -> Answer:
    done = subprocess.run(
        [sys.executable, "manage.py", "schedulerctl", "doctor", "--json", *words],
        env=environment | changes,
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    return Answer(done.returncode, done.stdout, done.stderr)


def on_terminal(environment: dict[str, str], *words: str, columns: int) -> str:
    """Run with all streams on one terminal; return its output."""
    ours, theirs = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "manage.py", "schedulerctl", "doctor", "--no-color", *words],
        env=environment | {"TERM": "xterm", "COLUMNS": str(columns)},
        cwd=ROOT,
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
    )
    os.close(theirs)
    shown = b"".join(iter(lambda: read_terminal(ours), b""))
    os.close(ours)
    process.wait(60)
    return shown.decode().replace("\r\n", "\n")


def migrate(environment: dict[str, str]) -> None:
    subprocess.run(
        [sys.executable, "manage.py", "migrate", "-v0"], env=environment, cwd=ROOT, check=True
    )


@pytest.mark.tier("ci")
def test_a_dead_database_is_a_finding_and_redis_is_still_checked(
    environment: dict[str, str],
) -> None:
    answer = run_doctor(environment, DATABASE_URL="postgres://nobody@127.0.0.1:1/none")

    assert answer.code == 6
    assert findings_with_code(answer, "database.answers") == [("problem", None)]
    assert level(answer, "redis.lock") == "ok"
    assert level(answer, "nodes.alive") is None
    assert level(answer, "host.open_files") is not None


@pytest.mark.tier("ci")
def test_a_database_without_tables_names_the_migrations(environment: dict[str, str]) -> None:
    answer = run_doctor(environment)

    assert answer.code == 1
    assert level(answer, "database.migrations") == "problem"
    assert level(answer, "nodes.readable") == "warning"
    assert level(answer, "schedules.readable") == "warning"


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("migrated")
def test_a_low_limit_on_open_files(environment: dict[str, str]) -> None:
    command = shlex.join([sys.executable, "manage.py", "schedulerctl", "doctor", "--json"])
    done = subprocess.run(
        ["/bin/sh", "-c", f"ulimit -n 200; exec {command}"],
        env=environment,
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )

    answer = Answer(done.returncode, done.stdout, done.stderr)
    assert level(answer, "host.open_files") == "warning"
    assert level(run_doctor(environment), "host.open_files") == "ok"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("columns", size([60], full=[60, 80, 160]))
@pytest.mark.usefixtures("migrated")
def test_lines_are_broken_to_the_terminal(environment: dict[str, str], columns: int) -> None:
    shown = on_terminal(environment, columns=columns)

    assert columns - 20 < max(map(len, shown.splitlines())) <= columns
    assert "…" not in shown
    assert shown.splitlines()[-1].startswith("error: 1 problem, ")


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("migrated")
def test_a_longer_sample_shows_its_progress_on_a_terminal(environment: dict[str, str]) -> None:
    shown = on_terminal(environment, "--redis-latency", "0.5", columns=100)

    assert shown.count("\r\x1b[Kmeasuring distcron: ") >= 5
    assert "%\r\x1b[K✔ ok" in shown


@pytest.mark.tier("ci")
def test_postgresql_that_does_not_sync(environment: dict[str, str]) -> None:
    with postgres_cluster("fsync = off", "full_page_writes = off") as cluster:
        changes = {"DATABASE_URL": cluster.url}
        migrate(environment | changes)
        answer = run_doctor(environment, **changes)

    assert answer.code == 1
    assert findings_with_code(answer, "database.durability") == [
        ("problem", None),
        ("problem", None),
    ]


# --- rows -----------------------------------------------------------------------------


def test_a_node_whose_clock_is_off(healthy: None) -> None:
    make_node("web-2", clock_offset_ms=-1500)
    make_node("web-3", clock_offset_ms=90_000)

    answer = doctor()

    assert answer.code == 1
    assert findings_with_code(answer, "clocks.host") == [
        ("ok", None),
        ("warning", "web-2"),
        ("problem", "web-3"),
    ]


def test_node_warnings(healthy: None) -> None:
    make_node("late", heartbeat_age_seconds=9, lease_seconds=15)
    make_node("dead", heartbeat_age_seconds=60, alert="not alive, not shown", lease_seconds=15)
    make_node("sick", alert="locks unavailable", zone_data="2020a")

    answer = doctor()

    assert answer.code == 0
    assert findings_with_code(answer, "nodes.suspect") == [("warning", "late")]
    assert findings_with_code(answer, "nodes.alert") == [("warning", "sick")]
    assert level(answer, "nodes.alive") == "ok"


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_nodes_that_may_need_more_connections_than_there_are(healthy: None) -> None:
    has_limit = connection.vendor != "sqlite"

    assert level(doctor(), "database.connections") == ("ok" if has_limit else None)
    make_node("big", slots=100_000)
    assert level(doctor(), "database.connections") == ("warning" if has_limit else None)


def test_schedule_warnings(healthy: None) -> None:
    make_invoice_schedule("good")
    broken = make_invoice_schedule("broken")
    late = make_invoice_schedule("late")
    strict = make_invoice_schedule("strict")
    Schedule.objects.filter(pk=broken.pk).mark_invalid("Job 'gone': not registered.")
    hour_ago = database_now() - timedelta(hours=1)
    Schedule.objects.filter(pk=late.pk).update(next_run_at=hour_ago)
    Schedule.objects.filter(pk=strict.pk).update(lock_level="quorum")
    make_past_run(late, "lost")
    make_past_run(late, "lost", delivery="at_least_once")
    make_past_run(late, "lost", finished_at=database_now() - timedelta(hours=25))

    answer = doctor()

    assert answer.code == 1
    assert findings_with_code(answer, "schedules.invalid") == [("problem", "broken")]
    assert findings_with_code(answer, "schedules.overdue") == [("problem", "late")]
    assert findings_with_code(answer, "schedules.level") == [("problem", "strict")]
    assert findings_with_code(answer, "schedules.lost") == [("warning", None)]
    assert has_terms(answer.out, ("lost", "24 h", " 1 (late)"))
    assert level(answer, "schedules.state") is None


# --- this host ------------------------------------------------------------------------


def test_lock_files_need_room_and_no_redis(tmp_path: Path) -> None:
    make_node("web-1")
    folder = tmp_path / "locks"
    with override_settings(DISTCRON={"LOCK_BACKEND": "file", "LOCK_DIRECTORY": str(folder)}):
        answer = doctor()

    assert (answer.code, level(answer, "host.disk")) == (0, "ok")
    assert not folder.exists()
    assert findings_with_code(answer, "redis.answers") == []


def test_a_lock_directory_that_cannot_be_used(tmp_path: Path) -> None:
    make_node("web-1")
    tmp_path.chmod(0o777)
    with override_settings(DISTCRON={"LOCK_BACKEND": "file", "LOCK_DIRECTORY": str(tmp_path)}):
        answer = doctor()

    assert (answer.code, level(answer, "distcron.E018")) == (1, "problem")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("seconds", "code", "expected"),
    [("3600", 0, "ok"), ("45", 0, "warning"), ("20", 1, "problem"), (None, 1, "problem")],
)
def test_supervisor(
    healthy: None, tmp_path: Path, seconds: str | None, code: int, expected: str
) -> None:
    path = tmp_path / "node.conf"
    line = "" if seconds is None else f"stopwaitsecs={seconds}\n"
    path.write_text(f"[program:cron]\ncommand=python manage.py runscheduler\n{line}")

    for given in (path, tmp_path):
        answer = doctor("--supervisor-conf", str(given))
        assert answer.code == code
        assert (expected, "cron") in findings_with_code(answer, "stopping.wait")


def test_a_supervisor_file_of_other_programs(healthy: None, tmp_path: Path) -> None:
    path = tmp_path / "web.conf"
    path.write_text("[program:web]\ncommand=gunicorn\n")

    answer = doctor("--supervisor-conf", str(path))

    assert (answer.code, level(answer, "stopping.wait")) == (0, "warning")


def test_a_supervisor_file_that_is_missing_is_wrong_usage(healthy: None, tmp_path: Path) -> None:
    answer = doctor("--supervisor-conf", str(tmp_path / "gone.conf"))

    assert (answer.code, answer.out) == (2, "")
    assert answer.error.startswith("--supervisor-conf")
    assert "No such file" in answer.error


@pytest.mark.tier("ci")
def test_deploy_adds_djangos_deployment_checks() -> None:
    def codes(*flags: str) -> set[str]:
        findings = ctl("doctor", "--json", *flags).data["findings"]
        return {each["code"] for each in findings if each["area"] == "security"}

    assert codes() == set()
    assert "security.W008" in codes("--deploy")  # the tests redirect nothing to HTTPS


def test_unlimited_retention_is_a_warning_if_the_history_is_long(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(schedules, "_MANY_RUNS", 2)
    endless, rare = (
        make_invoice_schedule("endless", keep_days=0),
        make_invoice_schedule("rare", keep_days=0),
    )
    limited = make_invoice_schedule("limited", keep_days=0, keep_succeeded=5, keep_failed=5)
    usual = make_invoice_schedule("usual")
    for schedule, count in ((endless, 3), (rare, 2), (limited, 3), (usual, 3)):
        for _ in range(count):
            make_past_run(schedule, "succeeded")
    findings = {each["code"]: each for each in doctor().data["findings"]}
    assert "1 (endless)" in findings["schedules.retention"]["text"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("is_celery", [False, True])
def test_file_locks_on_several_hosts_are_a_warning(healthy, tmp_path, is_celery):
    with override_settings(DISTCRON={"LOCK_BACKEND": "file", "LOCK_DIRECTORY": str(tmp_path)}):
        assert findings_with_code(doctor(), "nodes.one_machine") == []
        make_node("web-2", host="app-2", is_celery=is_celery)
        assert ("warning", "file") in findings_with_code(doctor(), "nodes.one_machine")
