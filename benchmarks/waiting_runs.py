"""Benchmark many waiting runs of one schedule, beside task queues in the database.

    python -m benchmarks.waiting_runs [--quick] [--rounds 3] [--runs 1000] [case …]

Prints one JSON line. The sites are those of ``task_backends``, without Redis. The time of a call is
the median of 200, which bring the backlog of frozen workers to 1,000. The rate runs from the commit
of a backlog until that of its 1,000th outcome, or the 300th if the schedule has a limit. The cases
with ``-long`` have ten times the backlog, and measure as many runs. Exits with status 1 if distcron
loses or doubles a run.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from benchmarks.figures import Target, machine, ratio_target, summary
from benchmarks.queued import turns
from benchmarks.queued.backends import OURS, PEERS
from benchmarks.queued.rounds import Rounds, alternate, column, running
from benchmarks.queued.sites import Site
from benchmarks.queued.turns import Figures
from benchmarks.reporting import read_options, report, show
from benchmarks.sampling import TIMED_CALLS
from benchmarks.servers import server_versions

MIN_RATE_RATIO = 2
MAX_CALL_RATIO = 4
MAX_GROWTH = 1.5
LONG_FACTOR = 10
# The share of the runs that is measured if they wait for each other.
LIMITED_SHARE = 0.3
WARM_UP_RUNS = 100

POLICIES: Mapping[str, Mapping[str, Any]] = {
    "allow": {"overlap": "allow"},
    "max-active": {"overlap": "allow", "max_active": 4},
    "default": {},
}
CASES = (*PEERS, *(f"{policy}{suffix}" for policy in POLICIES for suffix in ("", "-long")))


def main() -> None:
    options = read_options(__doc__, {"rounds": 3, "runs": 1_000}, {"rounds": 1, "runs": 300}, CASES)
    peers = [name for name in PEERS if name in options.targets]
    environment = machine(*peers, **server_versions())
    with running({name: Site(name) for name in (OURS, *peers)}, resting=True) as sites:
        cases = {
            case: partial(measure_peer, sites[case], options.runs)
            if case in peers
            else partial(measure_distcron, sites[OURS], case, options.runs)
            for case in options.targets
        }
        rounds = alternate(cases, options.rounds)
    systems = {case: combine(each) for case, each in rounds.items()}
    show("Medians", systems)
    # distcron's site has exited unless each run was executed once.
    results = {"systems": systems, "lost": 0, "doubled": 0}
    report("waiting_runs", options, environment, results, compare(rounds))


def measure_distcron(site: Site, case: str, runs: int) -> Figures:
    policy = case.removesuffix("-long")
    backlog = runs if case == policy else LONG_FACTOR * runs
    measured = runs if policy == "allow" else round(LIMITED_SHARE * runs)
    site.call("create_schedule", key=policy, **POLICIES[policy])
    call_ms = _call_ms(site, backlog, "add_requests", key=policy)
    if policy == "allow":
        # Workers that the other cases did not need may have exited.
        turns.drain(site, WARM_UP_RUNS, WARM_UP_RUNS, "add_requests", key=policy)
    return {"call_ms": call_ms, **turns.drain(site, measured, backlog, "add_requests", key=policy)}


def measure_peer(site: Site, runs: int) -> Figures:
    return {"call_ms": _call_ms(site, runs, "add_due"), **turns.drain(site, runs, runs)}


def _call_ms(site: Site, backlog: int, add: str, **keywords: str) -> float:
    site.freeze()
    site.stage(add, backlog - TIMED_CALLS, **keywords)
    site.call("commit")
    call_ms: float = site.call("time_calls", **keywords)
    site.thaw()
    site.clear()
    site.rest()
    return call_ms


def compare(rounds: Rounds) -> list[Target]:
    """Compare distcron with each round's fastest peer, and each long backlog with the short one."""
    values, targets = partial(column, rounds), []
    if rounds.keys() >= {"allow", *PEERS}:
        rates = list(map(max, *(values(name, "per_second") for name in PEERS), strict=False))
        calls = list(map(min, *(values(name, "call_ms") for name in PEERS), strict=False))
        peer, ours = "the fastest peer", values("allow", "per_second")
        targets += [
            ratio_target(peer, "runs", ours, rates, MIN_RATE_RATIO, unit="/s", at_least=True),
            ratio_target(
                peer, "one call", values("allow", "call_ms"), calls, MAX_CALL_RATIO, unit="ms"
            ),
        ]
    for policy in POLICIES:
        long = f"{policy}-long"
        if rounds.keys() >= {policy, long}:
            run_ms = [[1000 / rate for rate in values(c, "per_second")] for c in (long, policy)]
            call_ms = [values(case, "call_ms") for case in (long, policy)]
            for what, (ours, short) in (("one run", run_ms), ("one call", call_ms)):
                label = f"{what} with ten times the backlog, {policy}"
                targets.append(
                    ratio_target("the short backlog", label, ours, short, MAX_GROWTH, unit="ms")
                )
    return targets


def combine(rounds: Sequence[Figures]) -> Figures:
    return {
        key: round(summary([figures[key] for figures in rounds]).median, 3)
        for key in ("call_ms", "per_second")
    }


if __name__ == "__main__":
    main()
