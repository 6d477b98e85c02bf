"""The jobs of the recorded schedules. Their names are part of the recorded data."""

import importlib
import logging
import os

from distcron_app import JobContext, after, cron, job
from distcron_app.errors import LockUnavailable

# Only while recording, because every test that syncs would otherwise get these schedules.
IN_CODE = [cron("0 3 1 1 *", key="code-parent"), after("code-parent", key="code-follower")]


@job(name="compatibility.report", schedule=IN_CODE if "COMPATIBILITY_RECORD" in os.environ else [])
def report(title: str = "", options: dict | None = None):
    print(f"Report {title}")
    return {"title": title}


@job(name="compatibility.fail")
def fail(ctx: JobContext):
    print(f"Attempt {ctx.attempt}")
    raise LockUnavailable("ledger", "connection refused")


@job(name="compatibility.log")
def log():
    logging.getLogger("shop.feeds").error("The price feed is empty")


@job(name="compatibility.resume")
def resume(ctx: JobContext):
    """Save a checkpoint and wait for the node to be killed; then resume from it."""
    if ctx.attempt == 1:
        ctx.progress(40, "Importing")
        ctx.checkpoint({"line": 500})
        ctx.wait(600)
    return ctx.last_checkpoint


@job(name="compatibility.handler")
def handler():
    """Install a signal handler in a way that a node only notices when the job fails."""
    module = importlib.import_module("signal")
    vars(module)["signal"](module.SIGUSR2, module.SIG_IGN)


# The recording node lacks this job, as an old node does in a rolling deploy.
if "COMPATIBILITY_OLD_NODE" not in os.environ:

    @job(name="compatibility.added")
    def added():
        pass
