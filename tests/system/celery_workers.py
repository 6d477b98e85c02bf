"""Celery worker processes for a cluster."""

import contextlib
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT, Cluster

QUEUE = "handed"

# Workers on one broker need different names.
_numbers = itertools.count(1)


class CeleryWorker:
    """One ``celery worker`` and its children, in a separate process group."""

    def __init__(self, cluster: Cluster, number: int, *options: str, **env: str) -> None:
        self._log = cluster.folder / f"celery-{number}"
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(
                [
                    *(sys.executable, "-m", "celery", "-A", "tests.system.celery_app", "worker"),
                    *("-Q", QUEUE, "-n", f"celery-{number}@%h", "-l", "INFO"),
                    *("--without-gossip", "--without-mingle", *(options or ("-c", "2"))),
                ],
                cwd=ROOT,
                env=cluster.env | env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def text(self) -> str:
        return self._log.read_text()

    def wait_until_ready(self) -> None:
        wait_for(lambda: " ready." in self.text, PATIENCE_SECONDS, f"the worker:\n{self.text}")

    def kill9(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait(PATIENCE_SECONDS)

    def terminate(self) -> int:
        self._process.send_signal(signal.SIGTERM)
        return self._process.wait(PATIENCE_SECONDS)


StartWorker = Callable[..., CeleryWorker]


def settings_for(broker_url: str) -> dict[str, Any]:
    return {
        "config": {"CELERY_QUEUES": [QUEUE], "CELERY_RESEND_SECONDS": 10},
        "env": {"DISTCRON_SYSTEM_BROKER": broker_url},
    }


@contextlib.contextmanager
def workers(cluster: Cluster) -> Iterator[StartWorker]:
    started: list[CeleryWorker] = []

    def start(*options: str, **env: str) -> CeleryWorker:
        started.append(CeleryWorker(cluster, next(_numbers), *options, **env))
        started[-1].wait_until_ready()
        return started[-1]

    try:
        yield start
    finally:
        for worker in started:
            worker.kill9()
