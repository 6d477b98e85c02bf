"""Decide whether the node can be forked, and clean up before and after a fork.

Forked workers start in milliseconds and share memory. But a fork loses the project's threads and
duplicates its sockets and exit handlers, so a node that has any of these starts its workers as new
interpreters instead (see ``workers.spawning``).
"""

import atexit
import contextlib
import functools
import gc
import io
import logging
import os
import shutil
import socket
import stat
import sys
import threading
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any

from django.core.cache import caches
from django.db import connections

from distcron_app.clock import Clock
from distcron_app.runtime.private_apis import has_private, warn_missing
from distcron_app.workers.fork_safety.renewal import (
    IdleLoop,
    InputFile,
    find_idle_loops,
    find_input_files,
    has_own_generator,
    has_own_numpy_generator,
    reseed_numpy,
)
from distcron_app.workers.fork_safety.trial_fork import holds_in_fork

# The wait for each thread if threading._shutdown() is missing. It needs a limit, because without
# that hook the threads of an idle executor never end.
_JOIN_SECONDS = 5.0
# Packages whose exit handlers do in a fork what they do in a new interpreter. Any other handler
# might deliver the node's data twice, or delete something that the node still needs.
_FORK_AWARE_PACKAGES = frozenset(
    {"logging", "weakref", "threading", "multiprocessing", "concurrent", "colorama", "certifi"}
    | {"sentry_sdk", "opentelemetry", "loguru", "PIL", "matplotlib", "pyarrow", "distcron_app"}
)
# As exit handlers, these delete the node's temporary files, such as matplotlib's cache directory.
_NODE_ONLY_HANDLERS = (shutil.rmtree, os.remove, os.unlink, os.rmdir)
# Threads that a fork can do without. jemalloc (in pyarrow) does their work in the calling threads,
# OpenTelemetry restarts them with an empty queue, and Sentry's belongs to a closed client.
_DISPENSABLE_THREADS = frozenset(
    {"jemalloc_bg_thd", "sentry.monitor"}
    | {"OtelBatchSpanRecordProcessor", "OtelBatchLogRecordProcessor"}
)
# How long to wait for threads that have been told to stop.
_THREAD_EXIT_SECONDS = 0.5
# The inherited files and event loops, found once in the fork server and renewed in every worker.
_renewable: list[IdleLoop | InputFile] = []
# Inherited connections stay referenced: finalizing one would close the parent's session.
_detached: list[object] = []
# The log handlers and files to flush. They are remembered because gc.get_objects() omits the
# objects that the fork server has frozen.
_buffers: weakref.WeakSet[Any] = weakref.WeakSet()


def close_connections() -> None:
    """Close this process's database connections, connection pools and cache clients."""
    connections.close_all()
    for connection in connections.all(initialized_only=True):
        if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
            connection.close_pool()
    caches.close_all()


def fork_hazards() -> list[str]:
    """Return the reasons against forking: what a worker would lose or share with the node."""
    if sys.platform != "linux":
        return [f"platform {sys.platform}"]  # the system libraries of macOS are not fork-safe
    _replace_sentry_client()
    hazards = ["gevent"] if "gevent.monkey" in sys.modules else _thread_hazards()
    _close_http_pools()
    gc.collect()  # closes the sockets of unreachable clients
    hazards += open_connections()
    sockets = set(_sockets())
    if sockets and sockets.difference(*(loop.socket_pair for loop in find_idle_loops())):
        hazards.append("open sockets")
    if has_own_generator():
        hazards.append("random.Random() instance")
    if has_own_numpy_generator():
        hazards.append("NumPy random generator")
    # The logging module always registers an atexit handler, so an empty list means that
    # _exit_handlers() does not work on this Python version.
    if not (handlers := _exit_handlers()):
        warn_missing("atexit.unregister")
        hazards.append("unknown atexit handlers")
    unknown = [each for each in handlers if _package(each) not in _FORK_AWARE_PACKAGES]
    return hazards + sorted(
        {_describe(each) for each in unknown if each not in _NODE_ONLY_HANDLERS}
    )


def flush_buffers() -> None:
    """Flush log handlers and open files, so that a fork neither repeats nor loses their data."""
    kinds = (logging.Handler, io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    for each in gc.get_objects():
        if issubclass(type(each), kinds):
            with contextlib.suppress(TypeError):  # A WeakSet rejects unhashable objects.
                _buffers.add(each)
    for each in list(_buffers):
        with contextlib.suppress(Exception):
            each.flush()


def renew_shared_state() -> None:
    """In a forked worker, replace the inherited files, event loops and NumPy seed."""
    for each in _renewable:
        each.renew()
    reseed_numpy()


def join_threads() -> None:
    """Wait for non-daemon threads and executors, as the interpreter does before it exits."""
    if has_private(threading, "_shutdown"):
        threading._shutdown()  # type: ignore[attr-defined]
        return
    for thread in threading.enumerate():
        if not thread.daemon and thread is not threading.current_thread():
            thread.join(_JOIN_SECONDS)


def run_exit_handlers() -> None:
    """Let libraries deliver their buffered data before ``os._exit()``."""
    if has_private(atexit, "_run_exitfuncs"):
        atexit._run_exitfuncs()
    flush_buffers()


def detach_from_node(*, keep: int) -> None:
    """In a fork of the node, give up its exit handlers and all connections except ``keep``."""
    for handler in _exit_handlers():
        if _package(handler) not in _FORK_AWARE_PACKAGES:
            atexit.unregister(handler)
    for each in gc.get_referrers(weakref.finalize):
        if type(each) is weakref.finalize:
            # A finalizer could delete the node's TemporaryDirectory, for example.
            each.atexit = False
    _renewable.extend(find_input_files())
    if sockets := set(_sockets()) - {keep}:
        _renewable.extend(find_idle_loops())
    for descriptor in sockets:
        with socket.socket(fileno=os.dup(descriptor)) as inherited:
            if inherited.type != socket.SOCK_STREAM:
                # Datagram sockets (syslog, statsd) can be shared, because messages do not
                # interleave.
                continue
        # Replace the socket with one whose peer has closed, so that its owner reconnects.
        ours, theirs = socket.socketpair()
        with ours, theirs:
            os.dup2(ours.fileno(), descriptor, inheritable=False)


def detach_connections() -> None:
    """In a process that a job has forked, make Django open new database connections."""
    for connection in connections.all():
        _detached.append((connection, _detach_pool(connection)))
        # Replace the connection instead of deleting it: libraries such as Haystack delete it
        # themselves, and expect it to exist.
        connections[connection.alias] = connections.create_connection(connection.alias)


def open_connections() -> list[str]:
    """Describe this thread's open database connections, which a fork would share."""
    opened = [each for each in connections.all(initialized_only=True) if each.connection]
    return [f"database connection {each.alias!r}" for each in opened]


def _replace_sentry_client() -> None:
    """Deliver Sentry's events and stop its threads, by replacing a used client with an unused one.

    With tracing, the queries of Django's system checks are enough to start those threads.
    """
    sdk = sys.modules.get("sentry_sdk")
    is_used = any("sentry" in name or "_flush_loop" in name for name in _python_threads())
    if sdk and is_used and (client := sdk.get_client()).is_active():
        client.close()
        sdk.get_global_scope().set_client(sdk.Client(**client.options))


def _close_http_pools() -> None:
    """Drop the idle connections of urllib3, which Sentry, Requests and boto3 reopen on demand."""
    if urllib3 := sys.modules.get("urllib3"):
        for each in gc.get_objects():
            if issubclass(type(each), urllib3.PoolManager):
                each.clear()


def _thread_hazards() -> list[str]:
    if names := _lasting(_python_threads):
        return [f"thread {name!r}" for name in names]
    flush_buffers()
    if not holds_in_fork(lambda: _python_threads() <= _DISPENSABLE_THREADS):
        return ["a thread that starts after a fork"]
    # A library that supports forks, such as OpenBLAS, has stopped its threads for the trial, and
    # restarts them on demand. Others, such as GNU OpenMP, would wait for them forever in a worker.
    return [f"native thread {name!r}" for name in _lasting(_native_threads)]


def _lasting(threads: Callable[[], set[str]]) -> list[str]:
    clock = Clock()
    deadline = clock.monotonic() + _THREAD_EXIT_SECONDS
    while (names := threads() - _DISPENSABLE_THREADS) and clock.monotonic() < deadline:
        clock.wait(threading.Event(), 0.005)
    return sorted(names)


def _python_threads() -> set[str]:
    return {each.name for each in threading.enumerate() if each is not threading.main_thread()}


def _native_threads() -> set[str]:
    # Use the pid for the main thread, because its native_id is stale after a fork.
    python = {os.getpid(), *(each.native_id for each in threading.enumerate())}
    names = set()
    for task in Path("/proc/self/task").iterdir():
        if int(task.name) not in python:
            with contextlib.suppress(OSError):
                names.add((task / "comm").read_text(errors="replace").strip())
    return names


def _detach_pool(connection: Any) -> object:
    # Django has no public way to drop a pool without closing its connections.
    options = connection.settings_dict["OPTIONS"]
    if connection.vendor == "postgresql" and options.get("pool"):
        if has_private(connection, "_connection_pools"):
            return connection._connection_pools.pop(connection.alias, None)
        # Disable pooling, because the inherited pool holds the parent's sessions.
        del options["pool"]
    return None


def _sockets() -> list[int]:
    """Return the sockets that this process opened; inheritable ones came from its parent."""
    found = []
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode) and not os.get_inheritable(descriptor):
                found.append(descriptor)
    return found


def _exit_handlers() -> list[Any]:
    """List the atexit handlers.

    atexit has no function for this, but ``unregister`` compares each handler with its argument, so
    an object with a custom ``__eq__`` can record them.
    """
    handlers: list[Any] = []

    class Recorder:
        def __eq__(self, other: object) -> bool:
            handlers.append(other)
            return False

    atexit.unregister(Recorder())  # type: ignore[arg-type]
    return handlers


def _describe(handler: object) -> str:
    if isinstance(handler, functools.partial):
        return _describe(handler.func)
    name = getattr(handler, "__qualname__", type(handler).__qualname__)
    return f"atexit handler of {_package(handler)!r} ({name})"


def _package(handler: object) -> str:
    return (getattr(handler, "__module__", None) or type(handler).__module__).partition(".")[0]
