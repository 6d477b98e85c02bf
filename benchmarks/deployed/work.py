"""The two jobs. They write their times and their release to a file."""

import os
import time
from pathlib import Path

_FOLDER = Path(os.environ["DISTCRON_BENCH_FOLDER"])
# Like code, it is read once by each process that loads the project.
_RELEASE = (_FOLDER / "release").read_text()
INTERVAL_SECONDS = int(os.environ["DISTCRON_BENCH_INTERVAL"])


def run_frequent() -> None:
    _record("frequent")


def run_long() -> None:
    _record("begin")
    time.sleep(int(os.environ["DISTCRON_BENCH_SECONDS"]))
    _record("end")


def _record(kind: str) -> None:
    with open(_FOLDER / kind, "a") as file:
        file.write(f"{time.time()} {_RELEASE}\n")
