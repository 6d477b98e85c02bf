"""The schedulers that ``footprint`` compares, and the project that installs one of them."""

import dataclasses
import sys
from collections.abc import Sequence

from benchmarks.peers.running import BEAT_PYTHON, ROOT, Peer

MANAGE = ["-m", "django"]
_CELERY = ["-m", "celery", "--app", "benchmarks.host.celery_app"]


@dataclasses.dataclass(frozen=True, slots=True)
class System:
    """A scheduler's Django app, and the Python arguments that start each of its processes."""

    app: str
    programs: Sequence[list[str]] = ()
    python: str = sys.executable


NODE = System("distcron_app", [[*MANAGE, "runscheduler", "--processes", "2"]])
FRESH = System("distcron_app", [[*MANAGE, "runscheduler", "--fresh"]])
SLEEP = System("distcron_app", [[*MANAGE, "runscheduler", "--sleep", "--log", "json"]])
BEAT = System(
    "django_celery_beat",
    [[*_CELERY, "beat", "--pidfile", ""], [*_CELERY, "worker", "--concurrency", "2"]],
    BEAT_PYTHON,
)
DJANGO_Q = System("django_q", [[*MANAGE, "qcluster"]])


def host_project(
    system: System,
    database_url: str,
    redis_url: str,
    *,
    is_large: bool = False,
    **environment: str,
) -> Peer:
    """Return the project of ``benchmarks.host`` with this scheduler installed."""
    defaults = {
        "DJANGO_SETTINGS_MODULE": "benchmarks.host.settings",
        "DISTCRON_BENCH_APP": system.app,
        "DISTCRON_BENCH_LARGE": "1" if is_large else "",
        "DATABASE_URL": database_url,
        "REDIS_URL": redis_url,
        "PYTHONDONTWRITEBYTECODE": "",
    }
    return Peer(ROOT, system.python, **defaults | environment)
