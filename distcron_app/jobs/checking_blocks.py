"""Load a name that a module has only under ``if TYPE_CHECKING:``, or from a lazy import.

Linters move an import there if only annotations use it, but a job's arguments need the real type.
Only the statement that binds the name is executed, in a copy of the module's globals.
"""

import ast
import contextlib
import copy
import functools
import linecache
import sys
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from distcron_app.runtime.libraries import is_library

_FILENAME = "<TYPE_CHECKING>"


class OnlyInStubs(Exception):
    """The name is imported from a library that is not installed, or that does not have it."""


def load(namespace: dict[str, Any], name: str) -> object:
    """Return what the ``TYPE_CHECKING`` blocks of the module with these globals bind to a name.

    Raise OnlyInStubs, NameError if no block binds the name, or the statement's own error.
    """
    bindings = _bindings(namespace)
    error: Exception = NameError(f"name {name!r} is not defined in {namespace.get('__name__')}")
    for statement in bindings.get(name, ()):
        try:
            return imported(functools.partial(_execute, statement, namespace, name))
        except OnlyInStubs as absent:
            error = absent
    for statement in bindings.get("*", ()):
        with contextlib.suppress(KeyError, OnlyInStubs):
            return imported(functools.partial(_execute, statement, namespace, name))
    raise error


def imported(run_import: Callable[[], object]) -> object:
    """Return the result of an import. Raise OnlyInStubs if its target does not exist."""
    try:
        return run_import()
    except ImportError as error:
        # If a module's code has raised the error, the target may exist and lack a dependency.
        if any(_running_modules(traceback.walk_tb(error.__traceback__))):
            raise
        if isinstance(error, ModuleNotFoundError):
            if is_projects(error.name or ""):
                raise
            raise OnlyInStubs from error
        if error.name not in sys.modules or error.name_from is None:
            raise
        namespace = vars(sys.modules[error.name])
        if error.name_from in _bindings(namespace):
            return load(namespace, error.name_from)
        # In a circular import, the module has yet to define the name.
        if is_projects(error.name) or error.name in _running_modules(traceback.walk_stack(None)):
            raise
        raise OnlyInStubs from error


def is_projects(module: str) -> bool:
    """Return whether a module is in a package of the project, where a missing name is a bug."""
    package = sys.modules.get(module.partition(".")[0])
    paths = getattr(package, "__path__", None) or [getattr(package, "__file__", None)]
    return any(path and not is_library(path) for path in paths)


def _execute(statement: ast.stmt, namespace: dict[str, Any], name: str) -> object:
    """Execute a statement, after those for the names that it needs, and return ``name``."""
    code = compile(ast.Module([statement], []), _FILENAME, "exec", dont_inherit=True)
    names = dict(namespace)
    while True:
        try:
            exec(code, names)  # noqa: S102 - the project's own source
            break
        except NameError as error:
            is_foreign = any(_running_modules(traceback.walk_tb(error.__traceback__)))
            if is_foreign or not error.name or error.name in names:
                raise
            names[error.name] = load(namespace, error.name)
    return names[name]


def _running_modules(frames: Iterable[tuple[Any, int]]) -> Iterator[str]:
    """Yield the names of the modules whose top-level code is among the frames."""
    for frame, _line in frames:
        if frame.f_code.co_name == "<module>" and frame.f_code.co_filename != _FILENAME:
            yield frame.f_globals.get("__name__", "")


def _bindings(namespace: dict[str, Any]) -> dict[str, list[ast.stmt]]:
    return _parse("".join(linecache.getlines(namespace.get("__file__") or "", namespace)))


@functools.lru_cache(maxsize=16)
def _parse(source: str) -> dict[str, list[ast.stmt]]:
    """Return the statements in a module's ``TYPE_CHECKING`` blocks, by the name that they bind."""
    bindings = defaultdict(list)
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test):
            for name, statement in _bound_in(node):
                bindings[name].append(statement)
    return dict(bindings)


def _bound_in(node: ast.AST) -> Iterator[tuple[str, ast.stmt]]:
    match node:
        case ast.Import() | ast.ImportFrom():
            for alias in node.names:
                single = copy.copy(node)
                single.names, single.is_lazy = [alias], False
                yield alias.asname or alias.name.partition(".")[0], single
        case (
            ast.ClassDef(name=name)
            | ast.TypeAlias(name=ast.Name(id=name))
            | ast.Assign(targets=[ast.Name(id=name)])
            | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr())
        ):
            yield name, node
        case ast.If() | ast.Try() | ast.ExceptHandler():
            for child in ast.iter_child_nodes(node):
                yield from _bound_in(child)
