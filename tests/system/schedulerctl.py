"""``schedulerctl`` in a subprocess, against a cluster."""

import json
import subprocess
import sys
from typing import Any

from tests.system.cluster import PATIENCE_SECONDS, ROOT, Cluster


def ctl(cluster: Cluster, *words: str, codes: tuple[int, ...] = (0,)) -> dict[str, Any]:
    """Run a schedulerctl subcommand and return its JSON."""
    done = subprocess.run(
        [sys.executable, "manage.py", "schedulerctl", *words, "--json"],
        cwd=ROOT,
        env=cluster.env,
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    )
    assert done.returncode in codes, done.stdout + done.stderr
    answer: dict[str, Any] = json.loads(done.stdout)
    return answer
