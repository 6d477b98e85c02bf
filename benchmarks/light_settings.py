"""The settings of the ``light_node`` benchmark: a project that imports SciPy."""

import os
import threading

import scipy.linalg
import scipy.stats  # noqa: F401

from benchmarks.queued.settings import *  # noqa: F403

if os.environ["DISTCRON_BENCH_THREAD"]:
    # A fork would lose this thread, so the node spawns its workers.
    threading.Thread(target=threading.Event().wait, name="agent", daemon=True).start()
