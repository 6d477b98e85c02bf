"""URL patterns that import their view when a request first matches them, and query strings."""

import functools
from collections.abc import Callable
from types import FunctionType
from typing import Any
from urllib.parse import urlencode

from django.http import QueryDict
from django.urls import ResolverMatch, URLPattern, path
from django.utils.module_loading import import_string

from distcron_app.runtime import lazy

type _View = Callable[..., Any]


class _DeferredView(lazy.Deferred):
    """A proxy for a view that reports itself as a function, so that ``inspect`` accepts it."""

    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        return FunctionType if name == "__class__" else super().__getattribute__(name)


class DeferredPattern(URLPattern):
    """A URL pattern that imports its view when a request first matches.

    Only ``callback`` is a proxy. The ``ResolverMatch`` has the real view, so middleware never sees
    the proxy.
    """

    def __init__(self, like: URLPattern, build: Callable[[], _View], dotted_path: str) -> None:
        view = _DeferredView(functools.cache(build))
        super().__init__(like.pattern, view, like.default_args, like.name)
        # Set lookup_str here. reverse() reads it from every pattern, and Django would compute it
        # from the view, which would import every view.
        self.lookup_str = dotted_path

    def resolve(self, path: str) -> ResolverMatch | None:
        match = super().resolve(path)
        if match:
            match.func = lazy.resolve(match.func)
        return match


def route(pattern: str, view: str, *, name: str) -> URLPattern:
    """Like ``path()``, but import the view only when a request first matches.

    ``view`` is the dotted path of a function or class, relative to ``distcron_app.views``.
    """
    dotted_path = f"{__package__}.{view}"
    target = lazy.Deferred(functools.partial(import_string, dotted_path))

    def build() -> _View:
        found = lazy.resolve(target)
        return found.as_view() if isinstance(found, type) else found  # type: ignore[attr-defined,no-any-return]

    return DeferredPattern(path(pattern, target, name=name), build, dotted_path)


def decorated(pattern: URLPattern, decorator: Callable[[_View], _View]) -> URLPattern:
    """Return a copy of ``pattern`` with a decorated view. A deferred view stays deferred."""
    view = pattern.callback
    if isinstance(view, lazy.Deferred):
        return DeferredPattern(pattern, lambda: decorator(lazy.resolve(view)), pattern.lookup_str)
    return URLPattern(pattern.pattern, decorator(view), pattern.default_args, pattern.name)


def query_with(query: QueryDict, **changes: object) -> str:
    """Return the query string with some parameters replaced. An empty tuple removes one."""
    return urlencode(dict(query.lists()) | changes, doseq=True, encoding=query.encoding)
