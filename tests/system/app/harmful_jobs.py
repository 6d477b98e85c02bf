"""Jobs that die of signals, write past their output or break their worker."""

import _thread
import contextlib
import logging
import os
import resource
import signal
import subprocess
import time

from distcron_app import JobContext, job
from tests.system.app.jobs import hold, traced

PREFIX = "tests.system.app."


@job(name=PREFIX + "run_program")
def run_program(context: JobContext) -> None:
    with subprocess.Popen(["sleep", "600"]) as program, traced(context):
        if program.wait():
            raise subprocess.CalledProcessError(program.returncode, program.args)


@job(name=PREFIX + "hold_unprotected")
def hold_unprotected(context: JobContext, gate: str) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    hold(context, gate)


@job(name=PREFIX + "flood_streams")
def flood_streams(context: JobContext, lines: int, width: int = 1) -> None:
    """Write to both streams past the run's output, as a C library does."""
    with traced(context):
        for descriptor in (1, 2):
            with open(descriptor, "w", closefd=False) as stream:
                stream.writelines(f"line {number} {'x' * width}\n" for number in range(lines))


@job(name=PREFIX + "log_stray_errors")
def log_stray_errors() -> None:
    """Log an exception, and raise another in a thread that belongs to no run."""
    try:
        raise KeyError("no price")
    except KeyError:
        logging.getLogger("shop").exception("lookup failed")
    _thread.start_new_thread(lambda: 1 / 0, ())


@job(name=PREFIX + "leak")
def leak(gate: str = "", with_pipes: bool = False) -> None:
    """Use up the file descriptors, and succeed once the file ``gate`` exists."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with contextlib.suppress(OSError):
        while os.pipe() if with_pipes else os.open(os.devnull, os.O_RDONLY):
            pass
    while gate and not os.path.exists(gate):
        time.sleep(0.02)


@job(name=PREFIX + "open_files")
def open_files() -> None:
    with open(os.devnull), open(os.devnull):
        pass
