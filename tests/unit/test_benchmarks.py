"""The benchmarks' statistics, targets and tables. No timings are asserted."""

import importlib.util
import re
import shutil
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from benchmarks import footprint, schedule_options, schedulers, task_backends, waiting, workloads
from benchmarks.__main__ import BENCHMARKS
from benchmarks.backlog import count_errors
from benchmarks.bursts import burst_figures
from benchmarks.chart import Bar, bar_chart
from benchmarks.databases import as_utc
from benchmarks.figures import (
    Summary,
    Target,
    machine,
    percentile,
    ratio_target,
    ratios,
    summary,
    verdict,
)
from benchmarks.locks import quorum_targets, standard_targets
from benchmarks.pages import counts_all_runs
from benchmarks.queued.rounds import ratio
from benchmarks.sampling import sample
from benchmarks.scale import figures, verify_runs
from benchmarks.statements import Statement, losers_statements, read_statements, shape
from benchmarks.table import (
    CHART,
    OPTION_ROWS,
    PAGES,
    RESULTS,
    read_results,
    render,
    render_chart,
    replace_regions,
)
from benchmarks.verdicts import summary_lines
from distcron_app import __version__
from tests import docs

BENCHMARKS_README = docs.ROOT / "benchmarks" / "README.md"

# --- the arithmetic -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("percent", "expected"), [(50, 50), (99, 99), (100, 100), (0, 1), (99.5, 100)]
)
def test_percentile_uses_the_nearest_rank(percent: float, expected: float) -> None:
    assert percentile(range(100, 0, -1), percent) == expected


def test_the_percentile_of_one_value_is_that_value() -> None:
    assert percentile([7.0], 99) == 7.0


def test_rounds_are_summarised_by_median_and_spread() -> None:
    assert summary([5.0, 4.0, 3.0]) == Summary(median=4.0, spread_percent=50.0)


def test_a_ratio_is_taken_within_each_round() -> None:
    # The ratio of the medians would be 2 / 6.
    assert ratios([1.0, 2.0, 9.0], [2.0, 8.0, 6.0]).median == 0.5


def test_a_ratio_target_includes_the_absolute_figure() -> None:
    results = ratio_target("huey", "jobs", [80.0, 90.0, 120.0], [10.0] * 3, 8, at_least=True)
    assert (results.value, results.ours, results.spread_percent) == (
        9.0,
        90.0,
        pytest.approx(100 * 4 / 9),
    )
    assert results.is_met


def test_a_verdict_is_reached_only_if_every_target_is_met() -> None:
    at_limit = Target(what="most", value=2.0, limit=2.0)
    below = Target(what="least", value=1.0, limit=2.0, at_least=True)
    assert verdict([at_limit])["reached"] is True
    results = verdict([at_limit, below])
    assert results["reached"] is False
    assert [one["reached"] for one in results["target"]] == [True, False]


# --- the targets ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("ours", "pottery", "hung", "expected"),
    [
        (0.4, 1.7, 0.4, [True, True, True]),
        (1.1, 1.7, 0.4, [False, True, True]),
        (0.4, 0.3, 0.4, [True, False, True]),
        (0.4, 1.7, 1.1, [True, True, False]),
    ],
)
def test_redlock_must_beat_pottery_and_1_ms(
    ours: float, pottery: float, hung: float, expected: list[bool]
) -> None:
    targets = quorum_targets({"distcron": [ours], "pottery": [pottery]}, {"one hung": [hung]})
    assert [target.is_met for target in targets] == expected


@pytest.mark.parametrize(
    ("ours", "rate", "expected"),
    [
        (0.10, 150_000.0, [True, True]),
        (0.11, 150_000.0, [False, True]),
        (0.10, 149_999.0, [True, False]),
    ],
)
def test_standard_lock_is_compared_with_redis_py_and_150_000_names_per_second(
    ours: float, rate: float, expected: list[bool]
) -> None:
    targets = standard_targets({"distcron": [ours], "redis-py": [0.10]}, {"distcron": [rate]})
    assert [target.is_met for target in targets] == expected


def workload_result(group: str, rates: dict[str, float]) -> dict[str, Any]:
    rounds = {case: [{"per_second": rates.get(case, 1.0)}] for case in workloads.CASES}
    rounds["async-memory"] = [{"at_once": 1_000, "pss_mb": 200}]
    return {"benchmark": "workloads", **verdict(workloads.targets(group, rounds))}


@pytest.mark.parametrize(
    ("group", "case", "other", "minimum"),
    [
        ("query", "query", "celery-persistent", 1_000),
        ("async", "async", "noop", 400),
        ("process", "process", "fork", 500),
        ("noop", "noop", "huey-noop", 3_000),
        ("noop", "noop", "pgqueuer-500", 1_000),
    ],
)
def test_workload_targets(group: str, case: str, other: str, minimum: int) -> None:
    assert workload_result(group, {case: minimum, other: 1_000})["reached"]
    assert not workload_result(group, {case: minimum - 1, other: 1_000})["reached"]


def test_the_summary_has_the_figure_the_target_and_the_verdict() -> None:
    assert list(summary_lines(workload_result("process", {"process": 100, "fork": 400}))) == [
        "workloads: no-op in a new process relative to bare fork loop: 0.25× (100/s); "
        "target ≥ 0.5×: missed",
        "workloads: runs lost: 0; target 0: met",
        "workloads: runs doubled: 0; target 0: met",
    ]


def test_a_median_does_not_hide_a_lost_run() -> None:
    rounds = [{"per_second": 9.0, "lost": lost} for lost in (0, 1, 0)]
    assert workloads.combine(rounds) == {"per_second": 9.0, "lost": 1}
    targets = workloads.targets("process", {"process": rounds, "fork": [{"per_second": 9.0}] * 3})
    assert [target.what for target in targets if not target.is_met] == ["runs lost"]


@pytest.mark.parametrize(
    ("is_due", "states", "executions", "expected"),
    [
        (False, ["succeeded"], 1, ["runs"]),
        (True, [], 0, []),
        (False, ["queued"], 0, []),
        (False, [], 0, ["lost"]),
        (False, ["succeeded"], 0, ["lost"]),
        (False, ["running"], 1, ["lost"]),
        (False, ["skipped"], 0, ["lost"]),
        (False, ["succeeded"], 2, ["doubled"]),
        (False, ["succeeded", "succeeded"], 1, ["doubled"]),
        (False, ["queued"], 1, ["doubled"]),
        (True, [], 1, ["doubled"]),
    ],
)
def test_a_schedule_must_run_once_or_still_be_waiting(
    is_due: bool, states: list[str], executions: int, expected: list[str]
) -> None:
    counts = count_errors([(1, is_due, states)], bytes([0, executions]))
    assert [name for name, count in counts.items() if count] == expected


def test_sampling_stops_before_the_backlog_runs_out() -> None:
    jobs, _seconds = sample(iter([20, 85]).__next__, 100, 3_600, progress=lambda: 85)
    assert jobs == 65


def test_a_sample_is_rejected_if_the_backlog_ran_out() -> None:
    with pytest.raises(SystemExit, match="ran out"):
        sample(iter([20, 100]).__next__, 100, 3_600, progress=lambda: 100)


@pytest.mark.parametrize(
    ("outcomes", "executions", "expected"),
    [
        ([(1, 2.0), (2, 0.5)], [1, 1], (2.0, 2, 0, 0)),
        ([(1, 2.0)], [1, 0], (10, 1, 0, 0)),
        ([(1, 2.0), (2, 10.1)], [1, 1], (10, 1, 0, 0)),
        ([(1, 2.0), (2, 0.5)], [2, 0], (2.0, 2, 1, 1)),
        ([(1, 2.0), (1, 0.5)], [1, 0], (10, 1, 0, 1)),
    ],
)
def test_a_burst_lasts_until_every_schedule_has_an_outcome_or_until_the_cap(
    outcomes: list[tuple[int, float]], executions: list[int], expected: tuple[float, ...]
) -> None:
    results = burst_figures(outcomes, bytes([0, *executions]), size=2, cap_seconds=10)
    assert results == dict(zip(("seconds", "finished", "lost", "doubled"), expected, strict=True))


@pytest.mark.parametrize(("ours", "is_met"), [(0.5, True), (1.0, False)])
def test_a_burst_is_compared_with_the_faster_peer_of_each_round(ours: float, is_met: bool) -> None:
    seconds = {"distcron": [ours] * 2, "django-q2": [4, 20], "django-celery-beat": [20, 4]}
    rounds = {system: [{"seconds": value} for value in each] for system, each in seconds.items()}
    result = schedulers.compare(1_000, rounds)
    assert (result.value, result.is_met) == (4 / ours, is_met)


@pytest.mark.parametrize(
    ("sql", "counts"),
    [
        ('SELECT COUNT(*) AS "__count" FROM "distcron_run" WHERE state = %s', True),
        ('SELECT COUNT(*) FROM (SELECT 1 FROM "distcron_run" LIMIT 10000) subquery', False),
        ('SELECT "distcron_run"."id" FROM "distcron_run" ORDER BY id DESC LIMIT 50', False),
        ('SELECT COUNT(*) FROM "distcron_schedule"', False),
    ],
)
def test_unbounded_count_of_runs_is_detected(sql: str, counts: bool) -> None:
    assert counts_all_runs(sql) is counts


# --- the table --------------------------------------------------------------------------


def test_the_tables_show_a_faster_peer_first() -> None:
    results = read_results(RESULTS)
    cases = results["workloads"]["cases"]
    for case in cases.values():
        case.update(per_second=1, drain_per_second=1)
    cases["noop"].update(per_second=1234.4, disk_bytes=812)
    cases["pgqueuer-500"].update(per_second=2_000, drain_per_second=3_000)
    regions = render(results)
    assert regions["noop"].strip().splitlines()[2:5] == [
        "| PgQueuer, batch size 500, draining only | 3,000 |",
        "| PgQueuer, batch size 500, with enqueueing | 2,000 |",
        "| **distcron** | 1,234 |",
    ]
    inline = [regions[name] for name in ("noop-rate", "noop-rate-id", "disk")]
    assert inline == ["1,200", "1.200", "0.81"]


def test_the_scheduler_table_shows_unfinished_bursts_and_a_peers_errors() -> None:
    complete = {"seconds": 1.5, "finished": 1_000, "lost": 0, "doubled": 0}
    burst = {
        "distcron": complete,
        "django-q2": {**complete, "seconds": 3, "doubled": 2},
        "django-celery-beat": {**complete, "seconds": 90, "finished": 612},
    }
    result = {"bursts": {"1000": burst}, "cases": {}, "machine": machine()}
    table = render({"schedulers": result})["schedulers"]
    assert [line.strip("| ").split(" | ")[1] for line in table.strip().splitlines()[2:]] == [
        "1.5 s",
        "3 s, 2 doubled",
        "over 90 s, 612 finished",
        "2.0×",
    ]
    burst["django-q2"]["finished"] = 999
    assert "| over 2.0× |" in render({"schedulers": result})["schedulers"]


def test_the_task_tables_show_what_was_measured_and_the_ratios_with_a_target() -> None:
    rounds = {
        "distcron": [{"per_second": 100.0}, {"per_second": 300.0}],
        "dj-queue": [{"per_second": 200.0}, {"per_second": 200.0}],
    }
    targets = [
        ratio(task_backends.QUERY_RATE, rounds, "distcron", "dj-queue", "per_second", limit)
        for limit in (1.5, None)
    ]
    results = read_results(RESULTS)
    parts = {
        "drain": {"distcron": {"per_second": 200}, "dj-queue": {"per_second": 250}},
        "start": {task_backends.REMOTE: {"start_ms": 500}},
        "limited": results["task_backends"]["parts"]["limited"],
    }
    results["task_backends"] |= {"parts": parts, **verdict(targets)}
    regions = render(results)
    assert regions["django-tasks"].strip().splitlines()[2:] == [
        "| **distcron** | 200 |  |  |  |  |  |",
        "| distcron, caller on another host |  |  | 500 |  |  |  |",
        "| dj-queue | 250 |  |  |  |  |  |",
    ]
    assert regions["task-ratios"].strip().splitlines()[2:] == [
        "| Rate of query tasks on 16 slots | dj-queue | 1.00 ± 1.00 | Higher |"
    ]


def test_every_schedule_option_has_a_row() -> None:
    assert {"plain", *OPTION_ROWS.values()} == set(schedule_options.CASES)


def test_the_failover_headline_is_the_longest_round_rounded_up() -> None:
    results = read_results(RESULTS)
    results["failover"]["seconds"].update(after_kill=15.5, after_kill_worst=16.2)
    regions = render(results)
    assert regions["failover"] == "17"
    assert "| 15.5 | 16.2 |" in regions["failover-times"]


def test_the_footprint_is_relative_to_django_alone() -> None:
    alone = footprint.BASELINE
    rounds = {
        "start_seconds": {alone: [0.5, 1.0], "distcron": [0.6, 1.2], "peer": [0.5, 1.0]},
        "web_mb": {alone: [50, 50], "distcron": [55, 57], "peer": [51, 51]},
        "check_seconds": {alone: [1, 2], "distcron": [1.3, 2.6], "peer": [1, 2]},
        "migrate_seconds": {alone: [1, 2], "distcron": [3, 6], "peer": [2, 4]},
        "idle_rate": {"distcron": [2], "peer": [0.1]},
        "idle_mb": {"distcron": [120], "peer": [90]},
    }
    results = read_results(RESULTS)
    results["footprint"] |= {"footprint": footprint.compare(rounds)}
    table = render(results)["footprint"]
    assert [line.strip("| ").split(" | ")[1:] for line in table.strip().splitlines()[2:]] == [
        ["1.2", "1"],
        ["6", "1"],
        ["3", "2"],
        ["2", "0.1"],
    ]
    assert footprint.compare(rounds)["check_ratio"] == {"distcron": 1.3, "peer": 1}
    assert [target.is_met for target in footprint.targets(rounds)].count(False) == 1


def test_a_sleeping_nodes_hour_includes_one_wake() -> None:
    idle = ["APScheduler", "distcron", "distcron, no recipient", waiting.SLEEPING_LARGE]
    rates = {waiting.SLEEPING: [0.5], waiting.AWAKE: [28], "distcron --fresh, no recipient": [20]}
    rounds = {
        "rate": {name: [1] for name in idle} | rates,
        "memory_mb": {name: [12] for name in [*idle, *rates]},
        "wake_seconds": {waiting.SLEEPING: [2], waiting.SLEEPING_LARGE: [3]},
        "delay_seconds": {waiting.SLEEPING: [2.5], waiting.AWAKE: [1]},
        "command_seconds": {waiting.CHECK: [1], waiting.ONCE: [1.5], waiting.ONCE_FRESH: [1.2]},
    }
    results = read_results(RESULTS)
    results["footprint"] |= {"waiting": waiting.medians(rounds)}
    assert "| **distcron** with `--sleep` | 12 | 2.5 | 2.5 |" in render(results)["waiting"]
    missed = [(each.what, each.value) for each in waiting.targets(rounds) if not each.is_met]
    assert missed == [
        ("idle CPU time: distcron --fresh", 1.4),
        ("start delay that --sleep adds to --fresh", 1.5),
    ]


def test_the_page_adds_up_lost_and_duplicate_runs() -> None:
    results = read_results(RESULTS)
    results["lag"]["doubled"] = 2
    results["workloads"]["cases"]["noop"].update(lost=4, doubled=1)
    assert "4 runs were lost and 3 were duplicated" in render(results)["errors"]


@pytest.mark.parametrize("key", ["cpu", "distcron"])
def test_a_benchmark_from_another_machine_or_version_is_listed_separately(key: str) -> None:
    results = read_results(RESULTS)
    results["lag"]["machine"][key] = "Abacus"
    (line,) = [line for line in render(results)["environments"].splitlines() if "Abacus" in line]
    assert line.endswith(": `lag`.")


def test_new_results_record_the_version() -> None:
    assert machine()["distcron"] == __version__


def test_missing_results_and_those_without_a_region_are_left_out(tmp_path: Path) -> None:
    shutil.copy(RESULTS / "lag.jsonl", tmp_path)
    (tmp_path / "soak.jsonl").write_text('{"benchmark": "soak"}')
    regions = render(read_results(tmp_path))
    assert set(regions) == {"start-delay", "errors", "environments"}
    assert "soak" not in regions["environments"]


def test_bars_are_proportional_and_labels_are_escaped() -> None:
    svg = bar_chart("Rates", [Bar("A & B", 1_000, False), Bar("<C>", 250, True)])
    root = ElementTree.fromstring(svg)
    _background, first, second = root.findall("{*}rect")
    assert int(first.attrib["width"]) == 4 * int(second.attrib["width"])
    assert first.get("fill") != second.get("fill")
    texts = [text.text for text in root.findall("{*}text")]
    assert texts == ["Rates", "A & B", "1,000", "<C>", "250"]


def test_the_chart_shows_the_stored_results() -> None:
    assert CHART.read_text() == render_chart(read_results(RESULTS))


def test_the_tables_replace_the_text_between_the_markers() -> None:
    page = "a <!-- bench:x -->{}<!-- /bench --> b <!-- bench:y -->{}<!-- /bench -->"
    assert replace_regions(page.format("old\n", ""), {"x": "1", "y": "2"}) == page.format(1, 2)
    with pytest.raises(KeyError, match="y"):
        replace_regions(page, {"x": "1"})


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.name)
def test_the_pages_show_the_stored_results(path: Path) -> None:
    page = path.read_text()
    assert "<!-- bench:" in page
    assert replace_regions(page, render(read_results(RESULTS))) == page


def test_every_benchmark_that_make_bench_runs_is_a_module_with_a_documented_method() -> None:
    methods = BENCHMARKS_README.read_text()
    for name in BENCHMARKS:
        assert importlib.util.find_spec(f"benchmarks.{name}")
        assert f"| `{name}` |" in methods


def test_no_markdown_file_or_benchmark_cites_a_target_id() -> None:
    # L5 is cron syntax, P50 a percentile and W004 a system check.
    target_id = re.compile(r"\b(?:W[1-9]|P[1-9]|P1[0-2]|[FLM]1)\b")
    paths = [*docs.PAGES, BENCHMARKS_README, *docs.ROOT.glob("deploy/**/*.md")]
    paths += [*docs.ROOT.glob("benchmarks/**/*.py"), *RESULTS.iterdir()]
    cited = {path: target_id.findall(path.read_text()) for path in paths}
    assert {path: ids for path, ids in cited.items() if ids} == {}


# --- the nodes that only claim --------------------------------------------------------


def claimer(claimed: int, wanted: int, won: int) -> dict[str, float]:
    locks = {"locks_wanted": wanted, "locks_won": won, "lock_calls": 2, "lock_failures": 0}
    return {
        "claimed": claimed,
        "claimed_before": 0,
        **locks,
        "cpu_seconds": 0.5,
        "resident_mb": 70.0,
    }


def counted(*nodes: dict[str, float]) -> dict[str, Any]:
    servers = {"postgres": 0.2, "redis": 0.1}
    return {"seconds": 2.0, "statements": 50, "cpu_seconds": servers, "nodes": nodes}


GROWTH = {"table_bytes": 50_000, "index_bytes": 30_000, "log_bytes": 200_000, "last_id": 100}


def test_claim_cost_is_averaged_over_all_nodes() -> None:
    results = figures(counted(claimer(75, 100, 80), claimer(25, 100, 25)), GROWTH)
    assert results["per_second"] == 50
    assert results["lost_at_locks_percent"] == 47.5
    assert results["lost_later_percent"] == 2.5
    assert (results["statements"], results["lock_calls"]) == (500, 40)
    assert (results["postgres_us"], results["nodes_us"]) == (2_000, 10_000)
    assert (results["table_bytes"], results["log_bytes"]) == (500, 2_000)
    assert (results["least_share"], results["most_share"]) == (0.5, 1.5)


@pytest.mark.parametrize(
    ("claimed", "rows", "expected"),
    [
        (100, (100, 100, 100), {"doubled": 0, "lost": 0}),
        # Two nodes both claimed the same run.
        (101, (100, 100, 100), {"doubled": 1, "lost": 0}),
        # A schedule that was due once has two runs.
        (100, (100, 99, 100), {"doubled": 1, "lost": 0}),
        # A run was claimed, and its node does not know of it.
        (99, (100, 100, 99), {"doubled": 0, "lost": 1}),
    ],
)
def test_extra_claims_and_unfinished_runs_are_found(
    claimed: int, rows: tuple[int, int, int], expected: dict[str, int]
) -> None:
    assert verify_runs(counted(claimer(claimed, 100, 100)), rows) == expected


def test_timestamps_of_all_databases_are_utc() -> None:
    expected = datetime(2027, 1, 5, 10, 0, 0, 500_000, tzinfo=UTC)
    assert as_utc("2027-01-05 10:00:00.500000") == expected
    assert as_utc(expected.replace(tzinfo=None)) == expected


# --- the statements of losers -----------------------------------------------------------

DUE = "SELECT id FROM schedule WHERE next_run_at <= now() LIMIT 64"


def make_statements(*pairs: tuple[str, str], session: str = "1") -> list[Statement]:
    return [
        Statement(
            at="", session=session, line=line, transaction=transaction, node="node-1", sql=sql
        )
        for line, (transaction, sql) in enumerate(pairs)
    ]


def test_the_shape_of_a_statement_has_no_values() -> None:
    one = shape("SELECT  a1 FROM b\nWHERE c IN (1, 2.5, 3) AND d = 'it''s 7'::text")
    assert one == "SELECT a1 FROM b WHERE c IN (?) AND d = ?::text"


def test_statements_from_claim_to_outcome_count_for_the_winner() -> None:
    statements = make_statements(
        ("4/1", DUE),
        ("4/2", "BEGIN"),
        ("4/2", "SELECT 1 FROM schedule FOR UPDATE"),
        ("4/2", "INSERT INTO run VALUES ('token-a')"),
        ("4/2", "COMMIT"),
        ("4/3", "SELECT something_of_a_running_node"),
        ("4/4", "BEGIN"),
        ("4/4", "UPDATE run SET state = 'succeeded' WHERE owner_token = 'token-a'"),
        ("4/4", "UPDATE statistics"),
    )
    assert losers_statements(statements, {shape(DUE)}, [("node-1", "token-a")]) == []


def test_claim_that_inserted_no_run_counts_for_a_loser() -> None:
    winner = make_statements(
        ("4/1", DUE), ("4/2", "INSERT INTO run VALUES ('token-a')"), session="1"
    )
    loser = make_statements(
        ("5/1", DUE), ("5/2", "INSERT INTO run VALUES ('token-b')"), session="2"
    )
    results = losers_statements([*winner, *loser], {shape(DUE)}, [("node-1", "token-a")])
    assert [statement.sql for statement in results] == ["INSERT INTO run VALUES ('token-b')"]


def test_a_mark_counts_only_for_the_node_of_its_run() -> None:
    statements = make_statements(("4/2", "INSERT INTO run VALUES ('2026-11-29 23:36:54+00:00')"))
    mark = "2026-11-29 23:36:54+00:00"
    assert losers_statements(statements, set(), [("node-1", mark)]) == []
    assert losers_statements(statements, set(), [("node-2", mark)]) == statements


def test_statements_after_the_outcome_count_for_a_loser() -> None:
    statements = make_statements(
        ("4/2", "INSERT INTO run VALUES ('token-a')"),
        ("4/3", "UPDATE run SET owner_token = 'token-a'"),
        ("4/4", "SELECT who_won"),
    )
    results = losers_statements(statements, set(), [("node-1", "token-a")])
    assert [statement.sql for statement in results] == ["SELECT who_won"]


def test_server_log_is_filtered_to_the_nodes(tmp_path: Path) -> None:
    def row(line: int, message: str, application: str) -> str:
        columns = ["2026-11-29 23:36:54.004 UTC", "postgres", "distcron", "14506", "here"]
        columns += ["6b0cb6fc.38aa", str(line), "idle", "2026-11-29 23:36:28 UTC", "3/240"]
        columns += ["0", "LOG", "00000", message, *[""] * 8, application, "client backend", "", "0"]
        return ",".join('"' + column.replace('"', '""') + '"' for column in columns)

    log = tmp_path / "one.csv"
    log.write_text(
        "\n".join(
            [
                row(7, 'statement: SELECT "a",\n  1', "node-1"),
                row(8, "execute <unnamed>: SELECT 2", "node-1"),
                row(9, "duration: 3 ms", "node-1"),
                row(1, "statement: SELECT 4", "psql"),
                '"2026-11-29 23:36:55.001 UTC","postgres","dist',
            ]
        )
    )
    assert [
        (one.line, one.session, one.transaction, one.sql)
        for one in read_statements(log, ["node-1"])
    ] == [
        (7, "6b0cb6fc.38aa", "3/240", 'SELECT "a",\n  1'),
        (8, "6b0cb6fc.38aa", "3/240", "SELECT 2"),
    ]
