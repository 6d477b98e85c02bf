"""Start workers as new interpreters that load the project like any management command."""

import importlib
import json
import os
import socket
import sys

import django
from django.conf import settings

from distcron_app.conf.config import get_valid_config
from distcron_app.platforms import IS_POSIX, native
from distcron_app.platforms.origin import (
    Invocation,
    original_environment,
    original_invocation,
    python_command,
)
from distcron_app.runtime.lazy import preload
from distcron_app.workers.fork_server.server import SPAWN_VARIABLE, WorkerKind
from distcron_app.workers.job_side.dedicated import DedicatedWorker, FreshWorker
from distcron_app.workers.job_side.loop_worker import LoopWorker
from distcron_app.workers.job_side.worker import SharedWorker
from distcron_app.workers.wire import WorkerOptions


def worker_command(*, from_command_line: bool) -> Invocation | None:
    """Return how to start a worker, or None if a new process cannot find the settings.

    A worker normally starts with the node's own command line. A script that uses ``call_command()``
    may do other work too, so it is not run again. Its workers set up Django themselves, with the
    environment variables that the script has set.
    """
    if from_command_line and "runscheduler" in sys.orig_argv:
        return original_invocation()
    if settings.SETTINGS_MODULE:
        arguments = python_command(__name__, "_set_up_and_run")
        return Invocation(arguments, original_environment() | os.environ)
    return None


def run_if_worker() -> None:
    """If the fork server has spawned this process, serve the node and exit."""
    request = os.environ.pop(SPAWN_VARIABLE, "")
    if not request:
        return
    kind, descriptor, values = json.loads(request)
    options = WorkerOptions.from_json(values)
    link = native.take_socket(descriptor)
    link.set_inheritable(False)
    import_urlconf()
    if not options.is_fresh:
        preload(uses_redis=get_valid_config().uses_redis)
    run_worker(kind, link, options)
    raise SystemExit


def import_urlconf() -> None:
    """Import the views and their signal receivers, as the system checks of a command would."""
    if urlconf := getattr(settings, "ROOT_URLCONF", None):
        importlib.import_module(urlconf)


def run_worker(kind: WorkerKind, link: socket.socket, options: WorkerOptions) -> None:
    """Serve the node on ``link`` until it asks the worker to stop."""
    if not IS_POSIX:
        from distcron_app.workers.job_side.windows_worker import WindowsWorker

        WindowsWorker(link, options).run()
    elif kind == "shared":
        SharedWorker(link, options).run()
    elif kind == "loop":
        LoopWorker(link, options).run()
    elif options.is_fresh:
        FreshWorker(link, options).run()
    else:
        DedicatedWorker(link, options).run()


def _set_up_and_run() -> None:
    django.setup()
    run_if_worker()
