"""The rules of ``schedulerctl doctor``, without I/O."""

import ast
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from django.core import checks

from distcron_app import __version__
from distcron_app.checks.doctor.database_rules import (
    DatabaseInfo,
    evaluate_connections,
    evaluate_database,
    evaluate_migrations,
    evaluate_response_time,
)
from distcron_app.checks.doctor.host import evaluate_disk, evaluate_open_files, needed_files
from distcron_app.checks.doctor.nodes import evaluate_clocks, evaluate_nodes, evaluate_one_machine
from distcron_app.checks.doctor.redis_rules import (
    RedisServer,
    evaluate_clock,
    evaluate_latency,
    evaluate_quorum,
    evaluate_server,
    evaluate_stuck,
)
from distcron_app.checks.doctor.runner import evaluate_messages
from distcron_app.checks.doctor.schedules import (
    evaluate_invalid,
    evaluate_levels,
    evaluate_lost,
    evaluate_overdue,
)
from distcron_app.checks.doctor.shutdown import (
    evaluate_service,
    supervisor_services,
    systemd_service,
)
from distcron_app.checks.doctor.timing import evaluate_timing
from distcron_app.conf import Config
from distcron_app.models import Node
from distcron_app.queries.findings import AREAS, OK, PROBLEM, WARNING, Finding
from tests.messages import assert_mentions

ROOT = Path(__file__).resolve().parents[3]
INFO = {
    "redis_version": "7.0.15",
    "role": "master",
    "maxmemory": 0,
    "maxmemory_policy": "noeviction",
    "used_memory": 1_000_000,
    "aof_enabled": 1,
    "aof_last_write_status": "ok",
    "aof_last_bgrewrite_status": "ok",
    "rdb_last_bgsave_status": "ok",
    "connected_slaves": 0,
    "connected_clients": 5,
    "maxclients": 10_000,
    "run_id": "a" * 40,
    "uptime_in_seconds": 86_400,
}
CONFIG = {
    "save": "",
    "stop-writes-on-bgsave-error": "yes",
    "min-replicas-to-write": "0",
    "protected-mode": "yes",
    "bind": "127.0.0.1 -::1",
    "requirepass": "",
}
REPLICA = {"ip": "10.0.0.6", "port": 6379, "state": "online", "lag": 0}


def levels(findings: Iterable[Finding]) -> dict[str, str]:
    """Return the level of each code. Codes must be unique."""
    found = list(findings)
    by_code = {finding.code: finding.level for finding in found}
    assert len(by_code) == len(found)
    return by_code


def not_ok(findings: Iterable[Finding]) -> dict[str, str]:
    return {code: level for code, level in levels(findings).items() if level != OK}


def instance(
    info: dict[str, Any] | None = None, config: dict[str, str] | None = None, **facts: Any
) -> RedisServer:
    values = {
        "subject": "distcron",
        "address": "127.0.0.1:6379",
        "has_password": False,
        "info": INFO | (info or {}),
        "config": CONFIG | (config or {}),
    }
    return RedisServer(**(values | facts))


def test_healthy_local_redis_passes() -> None:
    assert levels(evaluate_server(instance())) == {
        "redis.version": OK,
        "redis.role": OK,
        "redis.eviction": OK,
        "redis.persistence": OK,
        "redis.access": OK,
    }


@pytest.mark.parametrize(
    ("seen", "code", "level"),
    [
        (instance({"redis_version": "5.0.14"}), "redis.version", PROBLEM),
        (instance({"redis_version": "6.0.16"}), "redis.version", WARNING),
        (instance({"role": "slave", "master_host": "10.0.0.5"}), "redis.role", PROBLEM),
        (
            instance({"maxmemory": 9_000_000, "maxmemory_policy": "allkeys-lru"}),
            "redis.eviction",
            PROBLEM,
        ),
        (instance({"maxmemory": 1_100_000}), "redis.memory", WARNING),
        (instance({"aof_enabled": 0}), "redis.persistence", WARNING),
        (instance({"aof_enabled": 0}, {"save": "3600 1"}), "redis.persistence", WARNING),
        (instance({"rdb_last_bgsave_status": "err"}), "redis.saving", PROBLEM),
        (
            instance({"rdb_last_bgsave_status": "err"}, {"stop-writes-on-bgsave-error": "no"}),
            "redis.saving",
            WARNING,
        ),
        (instance({"aof_last_write_status": "err"}), "redis.saving", PROBLEM),
        (instance({"connected_slaves": 1, "slave0": REPLICA}), "redis.replicas", WARNING),
        (
            instance(
                {"connected_slaves": 1, "slave0": REPLICA | {"lag": 40}},
                {"min-replicas-to-write": "1"},
            ),
            "redis.replicas",
            WARNING,
        ),
        (
            instance(config={"protected-mode": "no", "bind": "* -::*"}),
            "redis.access",
            PROBLEM,
        ),
        (instance({"connected_clients": 9_001}), "redis.clients", WARNING),
    ],
)
def test_each_bad_redis_setting_gives_one_finding(seen: RedisServer, code: str, level: str) -> None:
    assert not_ok(evaluate_server(seen)) == {code: level}


def test_a_redis_over_the_network_without_password_and_encryption() -> None:
    seen = instance(address="10.0.0.5:6379", is_local=False)

    assert not_ok(evaluate_server(seen)) == {"redis.access": PROBLEM, "redis.encryption": WARNING}


def test_a_redis_over_the_network_with_password_and_encryption() -> None:
    seen = instance(
        address="10.0.0.5:6379",
        is_local=False,
        is_encrypted=True,
        has_password=True,
        config={"bind": "10.0.0.5", "protected-mode": "no"},
    )

    assert not_ok(evaluate_server(seen)) == {}
    assert levels(evaluate_server(seen))["redis.encryption"] == OK


@pytest.mark.parametrize(
    ("config", "level"),
    [
        ({"protected-mode": "yes", "bind": "* -::*"}, OK),
        ({"protected-mode": "no", "bind": "127.0.0.1 -::1"}, OK),
        ({"protected-mode": "no", "bind": "127.0.0.1 10.0.0.5"}, PROBLEM),
    ],
)
def test_a_redis_without_password_is_fine_if_it_is_only_local(
    config: dict[str, str], level: str
) -> None:
    assert levels(evaluate_server(instance(config=config)))["redis.access"] == level


@pytest.mark.parametrize(
    ("mode", "bind", "level"),
    [("yes", "", OK), ("no", "", PROBLEM), ("yes", "0.0.0.0", PROBLEM), ("no", "127.0.0.1", OK)],
)
def test_redis_6_has_other_rules_for_bind(mode: str, bind: str, level: str) -> None:
    seen = instance({"redis_version": "6.2.6"}, {"protected-mode": mode, "bind": bind})

    assert levels(evaluate_server(seen))["redis.access"] == level


def test_required_replica_acknowledgement_passes() -> None:
    seen = instance({"connected_slaves": 1, "slave0": REPLICA}, {"min-replicas-to-write": "1"})

    assert levels(evaluate_server(seen))["redis.replicas"] == OK


def test_memory_that_is_not_nearly_full_is_fine() -> None:
    assert levels(evaluate_server(instance({"maxmemory": 4_000_000})))["redis.memory"] == OK


def test_valkey_reports_its_own_version() -> None:
    seen = instance({"redis_version": "7.2.4", "valkey_version": "9.1.2"})

    (finding, *_others) = evaluate_server(seen)

    assert finding.text == "Valkey 9.1.2 at 127.0.0.1:6379"


def test_server_that_denies_inspection_gives_one_warning() -> None:
    seen = instance(info=None, config=None, has_password=None)
    seen = RedisServer(subject=seen.subject, address=seen.address)

    (finding,) = evaluate_server(seen)

    assert (finding.code, finding.level) == ("redis.readable", WARNING)
    assert finding.text.startswith("INFO / CONFIG GET ")


def test_info_is_evaluated_without_config_access() -> None:
    seen = instance({"aof_enabled": 0, "maxmemory": 9_000_000, "maxmemory_policy": "allkeys-lru"})
    seen = RedisServer(subject="distcron", info=seen.info, has_password=False)

    assert not_ok(evaluate_server(seen)) == {
        "redis.readable": WARNING,
        "redis.eviction": PROBLEM,
        "redis.persistence": WARNING,
    }


@pytest.mark.parametrize(
    ("measured", "level", "terms"),
    [
        ([0.2] * 199 + [50.0], OK, ["median 0.20 ms", "p99 0.20 ms", "200"]),
        ([0.2] * 197 + [2.5] * 3, WARNING, ["median 0.20 ms", "p99 2.50 ms", "200"]),
        ([3.0], WARNING, ["median 3.00 ms", "p99 3.00 ms", "1"]),
    ],
)
def test_latency_is_evaluated_at_p99(measured: list[float], level: str, terms: list[str]) -> None:
    finding = evaluate_latency("distcron", measured)

    assert finding.level == level
    assert_mentions(finding.text, *terms)


@pytest.mark.parametrize(("offset", "level"), [(0.9, OK), (-1.1, WARNING), (1.1, WARNING)])
def test_clock_of_redis(offset: float, level: str) -> None:
    assert evaluate_clock("distcron", offset).level == level


def test_locks_without_a_ttl() -> None:
    assert evaluate_stuck("distcron", []).level == OK
    finding = evaluate_stuck("distcron", ["a", "b", "c", "d"])
    assert finding.level == WARNING
    assert_mentions(finding.text, "TTL", "4", "(a, b, c)")


def quorum(**instances: RedisServer | None) -> list[Finding]:
    return evaluate_quorum(instances, 15.0)


def instance_with_id(run_id: str, **info: Any) -> RedisServer:
    return instance({"run_id": run_id, **info})


def test_a_good_quorum() -> None:
    assert levels(
        quorum(a=instance_with_id("1"), b=instance_with_id("2"), c=instance_with_id("3"))
    ) == {
        "quorum.instances": OK,
        "quorum.independent": OK,
    }


def test_quorum_with_one_unreachable_instance() -> None:
    found = quorum(a=instance_with_id("1"), b=instance_with_id("2"), c=None)

    assert not_ok(found) == {"quorum.instances": WARNING}
    assert_mentions(found[0].text, "2 of 3", "reachable")
    assert "tolerated: 0" in found[0].consequence
    assert not found[0].is_outage


def test_a_quorum_without_a_majority_is_an_outage() -> None:
    (finding, *_others) = quorum(a=instance_with_id("1"), b=None, c=None)

    assert (finding.code, finding.level, finding.is_outage) == ("quorum.instances", PROBLEM, True)


def test_half_of_an_even_number_is_not_a_majority() -> None:
    found = quorum(a=instance_with_id("1"), b=instance_with_id("2"), c=None, d=None)

    assert found[0].level == PROBLEM


def test_two_aliases_on_one_server() -> None:
    found = quorum(a=instance_with_id("1"), b=instance_with_id("1"), c=instance_with_id("3"))

    assert not_ok(found) == {"quorum.independent": PROBLEM}
    assert found[1].text.endswith(": a, b")


def test_an_instance_that_has_just_started() -> None:
    found = quorum(
        a=instance_with_id("1"),
        b=instance_with_id("2", uptime_in_seconds=15),
        c=instance_with_id("3"),
    )

    assert not_ok(found) == {"quorum.restarted": WARNING}


# --- database -------------------------------------------------------------------------

POSTGRES = {
    "fsync": "on",
    "full_page_writes": "on",
    "synchronous_commit": "on",
    "transaction_isolation": "read committed",
    "synchronous_standby_names": "",
    "max_connections": "100",
    "superuser_reserved_connections": "3",
    "in_recovery": "false",
    "standbys": "0",
    "used_connections": "10",
}
MARIADB = {
    "innodb_flush_log_at_trx_commit": "1",
    "sync_binlog": "0",
    "log_bin": "OFF",
    "innodb_doublewrite": "ON",
    "tx_isolation": "READ-COMMITTED",
    "read_only": "OFF",
    "max_connections": "151",
    "used_connections": "10",
}
SQLITE = {"journal_mode": "wal", "synchronous": "2"}


def database(vendor: str, settings: dict[str, str], **changes: str) -> DatabaseInfo:
    names = {name.replace("__", "_"): value for name, value in changes.items()}
    return DatabaseInfo(vendor=vendor, label=vendor, settings=settings | names)


@pytest.mark.parametrize(
    ("facts", "codes"),
    [
        (database("postgresql", POSTGRES), {"database.durability", "database.isolation"}),
        (database("mysql", MARIADB), {"database.durability", "database.isolation"}),
        (database("sqlite", SQLITE), {"database.durability"}),
    ],
    ids=["postgresql", "mariadb", "sqlite"],
)
def test_healthy_database_passes(facts: DatabaseInfo, codes: set[str]) -> None:
    assert levels(evaluate_database(facts)) == dict.fromkeys(codes, OK)


@pytest.mark.parametrize(
    ("facts", "code", "level"),
    [
        (database("postgresql", POSTGRES, fsync="off"), "database.durability", PROBLEM),
        (database("postgresql", POSTGRES, full_page_writes="off"), "database.durability", PROBLEM),
        (
            database("postgresql", POSTGRES, synchronous_commit="off"),
            "database.durability",
            WARNING,
        ),
        (
            database("postgresql", POSTGRES, transaction_isolation="repeatable read"),
            "database.isolation",
            PROBLEM,
        ),
        (database("postgresql", POSTGRES, in_recovery="true"), "database.read_only", PROBLEM),
        (database("postgresql", POSTGRES, standbys="2"), "database.replication", WARNING),
        (
            database("mysql", MARIADB, innodb_flush_log_at_trx_commit="2"),
            "database.durability",
            PROBLEM,
        ),
        (database("mysql", MARIADB, log_bin="ON"), "database.durability", PROBLEM),
        (database("mysql", MARIADB, innodb_doublewrite="OFF"), "database.durability", PROBLEM),
        (database("mysql", MARIADB, tx_isolation="REPEATABLE-READ"), "database.isolation", PROBLEM),
        (database("mysql", MARIADB, read_only="ON"), "database.read_only", PROBLEM),
        (database("sqlite", SQLITE, synchronous="1"), "database.durability", PROBLEM),
        (database("sqlite", SQLITE, journal_mode="delete"), "database.journal", WARNING),
    ],
)
def test_each_bad_database_setting_gives_one_finding(
    facts: DatabaseInfo, code: str, level: str
) -> None:
    assert not_ok(evaluate_database(facts)) == {code: level}


def test_a_binary_log_that_is_synced_is_fine() -> None:
    facts = database("mysql", MARIADB, log_bin="ON", sync_binlog="1")

    assert not_ok(evaluate_database(facts)) == {}


def test_a_synchronous_standby_is_fine() -> None:
    facts = database("postgresql", POSTGRES, standbys="1", synchronous_standby_names="FIRST 1 (b)")

    assert not_ok(evaluate_database(facts)) == {}


def test_tables_without_transactions() -> None:
    facts = DatabaseInfo(vendor="mysql", settings=MARIADB, unsafe_tables=["distcron_run"])

    assert not_ok(evaluate_database(facts)) == {"database.engine": PROBLEM}


@pytest.mark.parametrize(("ms", "level"), [(10.0, OK), (10.1, WARNING)])
def test_a_slow_database(ms: float, level: str) -> None:
    finding = evaluate_response_time(DatabaseInfo(vendor="postgresql", label="P", latency_ms=ms))

    assert finding.level == level


def test_migrations() -> None:
    assert evaluate_migrations([]).level == OK
    finding = evaluate_migrations(["0001_initial", "0002_more"])
    assert finding.level == PROBLEM
    assert finding.text == "unapplied migrations: 0001_initial, 0002_more"


@pytest.mark.parametrize(
    ("used", "slots", "level", "terms"),
    [
        ("10", [16, 16], OK, ["10 of 97", "36"]),
        ("10", [16] * 6, WARNING, ["10 of 97", "108"]),
        ("88", [16], WARNING, ["88 of 97", "18"]),
    ],
)
def test_connections(used: str, slots: list[int], level: str, terms: list[str]) -> None:
    facts = database("postgresql", POSTGRES, used_connections=used)

    (finding,) = evaluate_connections(facts, slots)

    assert finding.level == level
    assert_mentions(finding.text, *terms)


def test_each_node_keeps_a_connection_for_alerts():
    (finding,) = evaluate_connections(database("postgresql", POSTGRES), [16, 16], extra=1)
    assert finding.text.endswith("up to 38")


def test_database_without_connections_has_no_connection_limit() -> None:
    assert evaluate_connections(database("sqlite", SQLITE), [16]) == []


# --- nodes and their hosts --------------------------------------------------------------


def node(name: str = "web-1", **fields: Any) -> Node:
    return Node(
        name=name, **({"host": "app-1", "version": __version__, "zone_data": "2026a"} | fields)
    )


def test_consistent_nodes() -> None:
    assert levels(evaluate_nodes([node(), node("web-2")])) == {"nodes.alive": OK}


def test_no_node() -> None:
    assert levels(evaluate_nodes([])) == {"nodes.alive": PROBLEM}


@pytest.mark.parametrize(
    ("other", "suspect", "code"),
    [
        ({"alert": "locks unavailable"}, [], "nodes.alert"),
        ({}, ["web-2"], "nodes.suspect"),
    ],
)
def test_node_warning(other: dict[str, str], suspect: list[str], code: str) -> None:
    found = evaluate_nodes([node(), node("web-2", **other)], suspect=suspect)

    assert not_ok(found) == {code: WARNING}


def test_host_clocks_within_a_second_give_one_finding() -> None:
    (finding,) = evaluate_clocks([("this host", 3), ("web-1", -1000)])

    assert finding.level == OK
    assert "2 clocks" in finding.text and "1000 ms" in finding.text


def test_host_clock_offsets() -> None:
    found = evaluate_clocks([("this host", 0), ("web-1", 1001), ("web-2", -2001)])

    assert [(each.subject, each.level) for each in found[1:]] == [
        ("web-1", WARNING),
        ("web-2", PROBLEM),
    ]
    assert "-1001 ms" in found[1].text and "+2001 ms" in found[2].text


@pytest.mark.parametrize(
    ("hosts", "vendor", "lock_backend", "expected"),
    [
        ({"a"}, "sqlite", "file", []),
        ({"a", "b"}, "postgresql", "redis", []),
        ({"a", "b"}, "sqlite", "redis", [("SQLite", PROBLEM)]),
        ({"a", "b"}, "postgresql", "file", [("file", WARNING)]),
        ({"a", "b"}, "postgresql", "memory", [("memory", WARNING)]),
    ],
)
def test_single_host_backends(
    hosts: set[str], vendor: str, lock_backend: str, expected: list[tuple[str, str]]
) -> None:
    found = evaluate_one_machine(hosts, vendor=vendor, lock_backend=lock_backend)

    assert [(finding.subject, finding.level) for finding in found] == expected


@pytest.mark.parametrize(("limit", "level"), [(1024, OK), (256, OK), (255, WARNING), (-1, OK)])
def test_open_files(limit: int, level: str) -> None:
    assert evaluate_open_files(limit, 256).level == level


def test_lock_files_count_as_open_files() -> None:
    assert needed_files(Config(lock_backend="redis", processes=2, threads=8)) == 256
    assert needed_files(Config(lock_backend="file", processes=2, threads=8)) == 1256


@pytest.mark.parametrize(
    ("free_bytes", "free_files", "level"),
    [
        (104_857_600, 10, OK),
        (104_857_600, None, OK),
        (104_857_599, 10, WARNING),
        (10**12, 0, WARNING),
    ],
)
def test_disk_space_for_lock_files(free_bytes: int, free_files: int | None, level: str) -> None:
    assert evaluate_disk("/var/lock", free_bytes, free_files).level == level


# --- schedules ------------------------------------------------------------------------


def test_healthy_schedules_have_no_finding() -> None:
    assert [
        *evaluate_invalid([]),
        *evaluate_overdue([], 30),
        *evaluate_levels([]),
        *evaluate_lost([]),
    ] == []


def test_an_invalid_schedule_has_its_key_and_reason() -> None:
    (finding,) = evaluate_invalid([("geo-import", "Job 'geo.load': not registered.")])

    assert (finding.level, finding.subject) == (PROBLEM, "geo-import")
    assert finding.text == "Job 'geo.load': not registered."


@pytest.mark.parametrize(
    "judge",
    [
        lambda keys: evaluate_invalid([(key, "why") for key in keys]),
        lambda keys: evaluate_overdue(keys, 30),
    ],
)
def test_long_schedule_list_is_truncated_to_five_with_a_count(
    judge: Callable[[list[str]], list[Finding]],
) -> None:
    found = judge([f"s{number}" for number in range(8)])

    assert [finding.subject for finding in found] == ["s0", "s1", "s2", "s3", "s4", ""]
    assert found[-1].text == "3 more"
    assert {finding.level for finding in found} == {PROBLEM}


def test_an_overdue_schedule() -> None:
    (finding,) = evaluate_overdue(["late"], 30.0)

    assert finding.level == PROBLEM
    assert "overdue" in finding.text and "30 s" in finding.text


def test_schedules_of_a_level_that_cannot_work() -> None:
    (finding,) = evaluate_levels([(["a", "b", "c", "d"], "Lock level 'critical': no.")])

    assert (finding.level, finding.subject) == (PROBLEM, "a, b, c, …")


def test_lost_runs_are_counted_and_named_once() -> None:
    (finding,) = evaluate_lost(["Mail", "Close", "Mail"])

    assert finding.level == WARNING
    assert_mentions(finding.text, "lost", "3", "(Close, Mail)")


# --- timing and stopping ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("config", "level"),
    [
        (Config(), OK),
        (Config(lock_ttl_seconds=27), OK),
        (Config(lock_ttl_seconds=28), WARNING),
        (Config(node_lease_seconds=60), WARNING),
        (Config(lock_ttl_seconds=60, misfire_grace_seconds=120), OK),
    ],
)
def test_a_takeover_must_come_before_the_misfire(config: Config, level: str) -> None:
    assert evaluate_timing(config).level == level


SUPERVISOR = """
[supervisord]
nodaemon=true

[program:web]
command=gunicorn project.wsgi

[program:scheduler]
command=/srv/venv/bin/python manage.py runscheduler --log json ; the node
stopwaitsecs=45 ; longer than the drain
"""


def supervisor(**changes: str) -> str:
    lines = "".join(f"{name}={value}\n" for name, value in changes.items())
    return f"[program:scheduler]\ncommand=python manage.py runscheduler\n{lines}"


def test_the_program_of_a_node_is_found() -> None:
    (service,) = supervisor_services(SUPERVISOR)

    assert (service.name, service.stop_seconds, service.stop_signal) == ("scheduler", 45.0, "TERM")
    assert evaluate_service(service, 25.0).level == OK


def test_the_supervisor_file_that_is_shipped_waits_long_enough() -> None:
    text = (ROOT / "deploy" / "supervisor" / "distcron.conf").read_text()

    (service,) = supervisor_services(text)

    finding = evaluate_service(service, Config().drain_seconds)
    assert (finding.level, finding.subject) == (OK, "distcron-scheduler")


@pytest.mark.parametrize(
    ("changes", "code", "level"),
    [
        ({}, "stopping.wait", PROBLEM),
        ({"stopwaitsecs": "25"}, "stopping.wait", PROBLEM),
        ({"stopwaitsecs": "27"}, "stopping.wait", PROBLEM),
        ({"stopwaitsecs": "28"}, "stopping.wait", OK),
        ({"stopwaitsecs": "%(ENV_WAIT)s"}, "stopping.wait", WARNING),
        ({"stopwaitsecs": "45", "stopsignal": "INT"}, "stopping.wait", OK),
        ({"stopwaitsecs": "45", "stopsignal": "SIGKILL"}, "stopping.signal", PROBLEM),
    ],
)
def test_supervisor_must_wait_for_the_drain(changes: dict[str, str], code: str, level: str) -> None:
    (service,) = supervisor_services(supervisor(**changes))

    finding = evaluate_service(service, 25.0)

    assert (finding.code, finding.level) == (code, level)


@pytest.mark.parametrize(("seconds", "level"), [("10", PROBLEM), ("45", WARNING), ("3600", OK)])
def test_by_default_a_stop_timeout_below_an_hour_is_advice(seconds: str, level: str) -> None:
    (service,) = supervisor_services(supervisor(stopwaitsecs=seconds))

    finding = evaluate_service(service, None)

    assert (finding.level, finding.is_advice) == (level, level == WARNING)


@pytest.mark.parametrize("drain", ["60", "1m"])
def test_drain_option_of_the_command_is_used(drain) -> None:
    text = f"[program:s]\ncommand=manage.py runscheduler --drain-seconds {drain}\nstopwaitsecs=45\n"

    (service,) = supervisor_services(text)

    finding = evaluate_service(service, 25.0)
    assert finding.level == PROBLEM
    assert "45 s" in finding.text and "60 s" in finding.text


UNIT = """
[Service]
# ExecStart=/bin/true
ExecStart=/srv/venv/bin/python \\
  manage.py runscheduler
"""


@pytest.mark.parametrize(
    ("texts", "level"),
    [
        ([UNIT], OK),  # 90 s is the default of systemd
        ([UNIT + "TimeoutStopSec=20\n"], PROBLEM),
        ([UNIT + "TimeoutStopSec=1min 30s\n"], OK),
        ([UNIT + "TimeoutStopSec=infinity\n"], OK),
        ([UNIT + "TimeoutStopSec=0\n"], OK),
        ([UNIT + "TimeoutSec=5\n"], PROBLEM),
        ([UNIT + "TimeoutStopSec=soon\n"], WARNING),
        ([UNIT + "TimeoutStopSec=20\n", "[Service]\nTimeoutStopSec=45\n"], OK),
        ([UNIT + "KillSignal=SIGQUIT\n"], PROBLEM),
    ],
)
def test_systemd_must_wait_for_the_drain(texts: list[str], level: str) -> None:
    service = systemd_service("distcron.service", texts)

    assert service is not None
    assert evaluate_service(service, 25.0).level == level


def test_unrelated_systemd_unit_is_ignored() -> None:
    assert systemd_service("web.service", ["[Service]\nExecStart=/usr/bin/gunicorn\n"]) is None


# --- system checks ----------------------------------------------------------------------


def test_system_checks_become_findings() -> None:
    messages = [
        checks.Error("E. It fails.", hint="Do this.", id="distcron.E010"),
        checks.Warning("W.", id="distcron.W012"),
        checks.Info("I.", id="distcron.I001"),
    ]

    found = list(evaluate_messages(messages))

    assert levels(found) == {"distcron.E010": PROBLEM, "distcron.W012": WARNING}
    assert (found[0].area, found[0].text, found[0].fix) == ("settings", "E. It fails.", "Do this.")


def test_system_checks_that_pass_are_one_finding() -> None:
    assert levels(evaluate_messages([])) == {"settings.checks": OK}


def test_a_silenced_system_check_is_not_shown(settings: Any) -> None:
    settings.SILENCED_SYSTEM_CHECKS = ["distcron.W012"]

    found = evaluate_messages([checks.Warning("W.", id="distcron.W012")])

    assert levels(found) == {"settings.checks": OK}


# --- documents ------------------------------------------------------------------------


def _codes() -> set[str]:
    """Return every code that the package gives a finding."""
    found = set()
    doctor = (ROOT / "distcron_app/checks/doctor").glob("*.py")
    for path in (*doctor, ROOT / "distcron_app/queries/cluster/node_warnings.py"):
        for word in ast.walk(ast.parse(path.read_text())):
            if isinstance(word, ast.Constant) and isinstance(word.value, str):
                found.update(re.findall(r"^(?:[a-z]+)\.[a-z_]+$", word.value))
    return found


def test_doctor_documentation_lists_exactly_the_existing_codes() -> None:
    page = (ROOT / "docs/reference/doctor.md").read_text()
    shown = set(re.findall(r"`([a-z]+\.[a-z_]+)`", page))

    assert len(_codes()) > 30
    assert shown == _codes() | {"nodes.readable", "schedules.readable"}


def test_every_code_belongs_to_a_named_area() -> None:
    assert {code.partition(".")[0] for code in _codes()} == set(AREAS)
