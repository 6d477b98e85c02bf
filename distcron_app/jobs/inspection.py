"""Detect jobs that use process-wide features and therefore cannot share a worker.

Signal handlers need the main thread. Child processes, standard streams and the working
directory belong to the whole process. The check reads the bytecode of the job, its decorators
and the project code that it refers to; it executes nothing. A false positive only costs memory,
and a job that is missed is moved to a separate process after its first run.
"""

import contextlib
import dis
import functools
import sys
import types
from collections.abc import Iterator
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.execution.error_text import is_library
from distcron_app.runtime.private_apis import warn_missing

_PROCESS_WIDE = {
    "signal": {"signal", "alarm", "setitimer", "set_wakeup_fd"},
    "subprocess": {"Popen", "run", "call", "check_call", "check_output", "getoutput"},
    "multiprocessing": {"Pool", "Process", "Manager", "get_context"},
    "multiprocessing.pool": {"Pool"},
    "concurrent.futures": {"ProcessPoolExecutor"},
    "asyncio": {"create_subprocess_exec", "create_subprocess_shell"},
    "os": {"fork", "system", "popen", "posix_spawn", "chdir", "umask", "nice", "dup2"},
    "contextlib": {"chdir", "redirect_stdout", "redirect_stderr"},
    "locale": {"setlocale"},
    "django.core.management": {"call_command"},
}
_STANDARD_STREAMS = {"stdout", "stderr", "__stdout__", "__stderr__"}
_RUN_LOOP = {"run_until_complete", "run_forever"}
_MAX_OBJECTS = 2000
# Lazy imports can form a cycle, as `lazy from . import helpers` does in a package's __init__.py.
_MAX_REEXPORTS = 10
_OPERATIONS = {"LOAD_GLOBAL", "LOAD_ATTR", "STORE_ATTR", "IMPORT_NAME"}
# Yielded for a process-wide feature that is recognised by its name rather than by identity, because
# its module may not be loaded yet.
_FOUND = sentinel("_FOUND")


@functools.cache
def needs_process(job_name: str) -> bool:
    """Return whether the job's code refers to a process-wide feature."""
    try:
        function = registry.get(job_name).function
    except UnknownJob:
        return False
    for name in _OPERATIONS - dis.opmap.keys():
        warn_missing(f"dis.{name}")
    # Keep the values, so that no other object gets the id of a stand-in for a lazy import.
    targets = {id(_FOUND): _FOUND} | {
        id(value): value
        for module, names in _PROCESS_WIDE.items()
        for name in names
        if (value := _module_attribute(sys.modules.get(module), name)) is not None
    }
    pending, seen = list(_references(function, is_job=True)), set[int]()
    for value in pending:  # The list grows during the loop, which makes the search breadth-first.
        if id(value) in targets:
            return True
        if id(value) not in seen and len(seen) < _MAX_OBJECTS:
            seen.add(id(value))
            pending += _references(value, is_job=False)
    return False


def _references(value: Any, *, is_job: bool) -> Iterator[object]:
    # Use only type() and vars(), because isinstance() and getattr() would evaluate lazy objects.
    kind = type(value)
    if kind is FunctionType:
        if "__wrapped__" in vars(value):
            yield from _references(value.__wrapped__, is_job=is_job)
        for cell in value.__closure__ or ():
            with contextlib.suppress(ValueError):  # An empty closure cell raises ValueError.
                yield cell.cell_contents
        if is_job or _is_project_code(value):
            yield from _code_references(value.__code__, value.__globals__)
    elif kind in (MethodType, staticmethod, classmethod):
        yield from _references(value.__func__, is_job=is_job)
    elif kind is functools.partial:
        yield value.func
    elif issubclass(kind, type):
        yield from vars(value).values()
    elif is_job:
        yield kind


def _is_project_code(function: FunctionType) -> bool:
    is_ours = str(function.__globals__.get("__name__")).startswith("distcron_app.")
    return not is_ours and not is_library(function.__code__.co_filename)


def _code_references(code: CodeType, namespace: dict[str, Any]) -> Iterator[object]:
    """Yield the globals and module attributes that ``code`` and its nested functions load."""
    # Count fileno() only together with a standard stream. Calling it on an ordinary file or socket,
    # as for fsync() or mmap(), is safe in a thread.
    if "fileno" in code.co_names and not _STANDARD_STREAMS.isdisjoint(code.co_names):
        yield _FOUND
    # Detect code such as get_event_loop().run_until_complete(). It needs the main thread, because
    # outside a coroutine, get_event_loop() creates a loop only there.
    if "get_event_loop" in code.co_names and not _RUN_LOOP.isdisjoint(code.co_names):
        yield _FOUND
    value: object = None
    for instruction in dis.get_instructions(code):
        operation, name = instruction.opname, instruction.argval
        if operation == "LOAD_GLOBAL":
            value = _global(namespace, name)
        elif operation in ("LOAD_ATTR", "LOAD_METHOD"):
            module = _module_attribute(value, "__name__")
            is_match = name in _PROCESS_WIDE.get(module, ()) or name == "add_signal_handler"
            value = _FOUND if is_match else _module_attribute(value, name)
            if module and value is None:  # It may be a submodule that is imported lazily.
                value = ModuleType(f"{module}.{name}")
        elif operation == "STORE_ATTR":
            value = _FOUND if name in _STANDARD_STREAMS and _may_be_sys(value, code) else None
        elif operation == "IMPORT_NAME":
            is_match = not _PROCESS_WIDE.get(name, set()).isdisjoint(code.co_names)
            value = _FOUND if is_match else None
            yield from (_module_attribute(sys.modules.get(name), each) for each in code.co_names)
        elif operation != "EXTENDED_ARG":
            value = None
        if value is not None:
            yield value
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _code_references(constant, namespace)


def _may_be_sys(value: object, code: CodeType) -> bool:
    # If the function imports sys itself, that is a local variable whose value is unknown here, so
    # go by its name.
    return value is sys or "sys" in code.co_varnames


def _module_attribute(module: object, name: str) -> Any:
    return _global(vars(module), name) if type(module) is ModuleType else None


def _global(namespace: dict[str, Any], name: str, hops: int = _MAX_REEXPORTS) -> object:
    """Return a global. For a lazy import, return what is known of it without importing it."""
    value = namespace.get(name)
    if type(value) is not types.LazyImportType:
        return value
    # Only the repr has the target, as in <lazy_import 'subprocess.run'>.
    path = repr(value).partition("'")[2].rpartition("'")[0]
    module, _, attribute = path.rpartition(".")
    if attribute in _PROCESS_WIDE.get(module, ()):
        return _FOUND
    owner = sys.modules.get(module)
    if attribute != name and path.startswith(f"{name}."):
        path = name  # "lazy import os.path" binds os.
    elif hops and type(owner) is ModuleType and attribute in vars(owner):
        return _global(vars(owner), attribute, hops - 1)
    return sys.modules.get(path, ModuleType(path))
