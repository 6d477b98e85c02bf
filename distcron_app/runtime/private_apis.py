"""Guards for private APIs, and reversible patches. docs/internals/patches.md lists their uses."""

import functools
import logging
from collections.abc import Callable
from types import ModuleType
from typing import Any

logger = logging.getLogger("distcron.private_apis")


def has_private(owner: object, *names: str) -> bool:
    """Return whether a module, class or object has these attributes. If not, warn once."""
    missing = [name for name in names if not hasattr(owner, name)]
    for name in missing:
        named = owner if isinstance(owner, ModuleType | type) else type(owner)
        warn_missing(f"{named.__name__}.{name}")
    return not missing


@functools.cache
def warn_missing(api: str) -> None:
    """Log, once per process, that a private API is missing and a fallback is used instead."""
    logger.warning("private_api_missing api=%s see=docs/internals/patches.md", api)


class MethodPatch:
    """Replaces a method of a class with ``wrap(method)``. Not thread-safe."""

    def __init__(self, owner: type, name: str, wrap: Callable[[Any], Callable[..., Any]]) -> None:
        self._owner, self._name, self._wrap = owner, name, wrap
        self._original: Any = None
        self._wrapper: Any = None

    def install(self) -> bool:
        """Wrap the current method, unless that has been done; return whether this call did it."""
        if self._wrapper is not None or not has_private(self._owner, self._name):
            return False
        self._original = getattr(self._owner, self._name)
        self._wrapper = functools.wraps(self._original)(self._wrap(self._original))
        setattr(self._owner, self._name, self._wrapper)
        return True

    def uninstall(self) -> None:
        """Restore the method, unless that would remove a wrapper that was added later."""
        if self._wrapper is not None and getattr(self._owner, self._name) is self._wrapper:
            setattr(self._owner, self._name, self._original)
            self._wrapper = None
