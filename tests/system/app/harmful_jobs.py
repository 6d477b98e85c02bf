"""Jobs that die of signals, write past their output or break their worker."""

import signal
import subprocess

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
