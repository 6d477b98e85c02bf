"""Statistics, target evaluation and environment details for the benchmarks."""

import dataclasses
import math
import os
import platform
import re
import statistics
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, distributions, version
from pathlib import Path
from typing import Any

from benchmarks.peers.running import ROOT
from distcron_app import __version__

_BEAT = "django-celery-beat"


@dataclasses.dataclass(frozen=True, slots=True)
class Summary:
    """The median of the rounds, and their range as a percentage of it."""

    median: float
    spread_percent: float


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A measured value and its upper or lower limit. Without a limit, it is informational.

    If ``peer`` is set, ``value`` is the ratio of distcron's figure (``ours``) to the peer's.
    ``unit`` applies to the figure and ``spread_percent`` to ``value``. ``margin`` is two standard
    errors of ``value``, if they are known.
    """

    what: str
    value: float
    limit: float | None
    at_least: bool = False
    unit: str = ""
    peer: str = ""
    ours: float | None = None
    spread_percent: float = 0.0
    margin: float | None = None

    @property
    def is_met(self) -> bool:
        """Whether the value is within the limit."""
        if self.limit is None:
            return True
        return self.value >= self.limit if self.at_least else self.value <= self.limit


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile.

    >>> percentile([4, 1, 3, 2], 50)
    2
    """
    return sorted(values)[max(0, math.ceil(percent * len(values) / 100) - 1)]


def summary(values: Sequence[float]) -> Summary:
    """Return the median and the spread of the rounds.

    >>> summary([1.0, 2.0, 4.0])
    Summary(median=2.0, spread_percent=150.0)
    """
    median = statistics.median(values)
    return Summary(median, 100 * (max(values) - min(values)) / median if median else 0.0)


def ratios(ours: Sequence[float], theirs: Sequence[float]) -> Summary:
    """Summarize the per-round ratios, so that load affecting both sides cancels out."""
    return summary([one / other for one, other in zip(ours, theirs, strict=True)])


def paired_ratio(ours: Sequence[float], theirs: Sequence[float]) -> tuple[float, float]:
    """Return the ratio of the totals, and two standard errors of it.

    A change of speed that affects both sides of a round does not widen the margin.

    >>> paired_ratio([1.0, 3.0, 2.0], [2.0, 6.0, 4.0])
    (0.5, 0.0)
    >>> paired_ratio([1.0, 3.0], [2.0, 2.0])
    (1.0, 1.0)
    """
    ratio = sum(ours) / sum(theirs)
    residuals = [one - ratio * other for one, other in zip(ours, theirs, strict=True)]
    return ratio, 2 * statistics.stdev(residuals) / math.sqrt(len(ours)) / statistics.mean(theirs)


def target(
    what: str,
    rounds: Sequence[float],
    limit: float | None = None,
    *,
    unit: str = "",
    at_least: bool = False,
) -> Target:
    """Compare the median of the rounds with an optional limit."""
    results = summary(rounds)
    return Target(
        what=what,
        value=results.median,
        limit=limit,
        at_least=at_least,
        unit=unit,
        spread_percent=results.spread_percent,
    )


def ratio_target(
    peer: str,
    what: str,
    ours: Sequence[float],
    theirs: Sequence[float],
    limit: float | None,
    *,
    unit: str = "",
    at_least: bool = False,
) -> Target:
    """Compare the median ratio to a peer with an optional limit."""
    results = ratios(ours, theirs)
    return Target(
        what=what,
        value=results.median,
        limit=limit,
        at_least=at_least,
        unit=unit,
        peer=peer,
        ours=summary(ours).median,
        spread_percent=results.spread_percent,
    )


def zero_targets(**errors: int) -> list[Target]:
    """Require each count, such as ``lost``, to be zero."""
    return [Target(what=f"runs {name}", value=count, limit=0) for name, count in errors.items()]


def verdict(targets: Sequence[Target]) -> dict[str, Any]:
    """Serialize the targets and whether all were met."""
    return {
        "target": [{**_rounded(item), "reached": item.is_met} for item in targets],
        "reached": all(item.is_met for item in targets),
    }


def _rounded(item: Target) -> dict[str, Any]:
    fields = dataclasses.asdict(item)
    return {
        name: round(value, 4) if isinstance(value, float) else value
        for name, value in fields.items()
    }


def machine(*peers: str, **servers: str) -> Mapping[str, Any]:
    """Describe the hardware, its current load and the software versions.

    ``peers`` are package names. Exit if one is not installed.
    """
    return {
        "date": datetime.now(UTC).isoformat(timespec="seconds"),
        "cpu": _cpu(),
        "cpus": os.cpu_count(),
        "load_1m": round(os.getloadavg()[0], 2),
        "distcron": __version__,
        "python": platform.python_version(),
        **servers,
        "django": version("django"),
        "redis-py": version("redis"),
        **{peer: _installed(peer) for peer in peers if peer != _BEAT},
        **(_beat_versions() if _BEAT in peers else {}),
    }


def _installed(peer: str) -> str:
    try:
        return version(peer)
    except PackageNotFoundError:
        raise SystemExit(
            f"{peer} is not installed. Install the peers: pip install --group bench"
        ) from None


def _beat_versions() -> dict[str, str]:
    packages = list(map(str, ROOT.glob(".venv-beat/lib/*/site-packages")))
    found = {each.name.lower(): each.version for each in distributions(path=packages)}
    if _BEAT not in found:
        raise SystemExit(f"{_BEAT} is not installed. Install it: make .venv-beat/.installed")
    return {_BEAT: found[_BEAT], f"django of {_BEAT}": found["django"]}


def _cpu() -> str:
    try:
        text = Path("/proc/cpuinfo").read_text()
    except OSError:
        return platform.processor()
    match = re.search(r"^model name\s*: (.*)$", text, re.MULTILINE)
    return match[1] if match else platform.machine()
