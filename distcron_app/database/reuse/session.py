"""The interface that each database implements to make its connections reusable."""

import abc
import contextlib
import copy
from typing import Any

from distcron_app.database.failover import current_primary, is_demoted
from distcron_app.database.pooler import shut_down


class Session(abc.ABC):
    """A driver connection, and the state that it had when it was opened with ``params``."""

    # Attributes of the driver's connection that a server-side reset does not restore. A connection
    # is not reused if one of them has changed.
    driver_attributes: tuple[str, ...] = ()
    # The private driver attributes that this class needs. A connection that lacks one is not
    # reused.
    private_attributes: tuple[str, ...] = ()

    def __init__(self, raw: Any, params: dict[str, Any], opened_at: float) -> None:
        self.raw = raw
        self.params = params
        self.opened_at = opened_at
        self.generation = current_primary().generation
        self.isolation_level: object = None
        # Read the descriptor now for interrupt(), because mysqlclient does not report it while a
        # call is in progress.
        self._descriptor = self.fileno()
        self._initial_attributes = [copy.copy(value) for value in self._attributes()]

    def was_opened_with(self, params: dict[str, Any]) -> bool:
        return self.params == params or _comparable(self.params) == _comparable(params)

    @abc.abstractmethod
    def reset(self, connection: Any) -> bool:
        """Restore the initial state, or return False. May raise the driver's errors."""

    def has_leftovers(self, now: float) -> bool:
        """Return whether state has survived ``reset``. May raise the driver's errors."""
        return self._attributes() != self._initial_attributes

    @abc.abstractmethod
    def is_alive(self, idle_seconds: float) -> bool:
        """Return whether the connection still works after ``idle_seconds`` without use."""

    def is_usable(self, connection: Any, idle_seconds: float) -> bool:
        return self.is_alive(idle_seconds) and not is_demoted(connection, self.raw)

    def close(self) -> None:
        with contextlib.suppress(Exception):  # PyMySQL raises if it is already closed
            self.raw.close()

    def interrupt(self) -> None:
        """Shut down the socket, if there is one, so that a call blocked in another thread fails."""
        shut_down(self._descriptor)

    def fileno(self) -> int:
        return int(self.raw.fileno()) if hasattr(self.raw, "fileno") else -1

    def _attributes(self) -> list[Any]:
        return [getattr(self.raw, name, None) for name in self.driver_attributes]


def _comparable(params: dict[str, Any]) -> dict[str, Any]:
    """Return connection parameters in which classes are replaced by their names.

    django-prometheus creates a new cursor class for each connection, which would otherwise make the
    parameters differ every time.
    """
    return {
        key: [(each.__module__, each.__qualname__) for each in value.__mro__]
        if isinstance(value, type)
        else value
        for key, value in params.items()
    }
