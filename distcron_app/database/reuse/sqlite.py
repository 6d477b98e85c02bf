"""Reuse SQLite connections whose state is unchanged. SQLite has no way to reset one."""

from typing import Any

from distcron_app.database.reuse.session import Session

# Constants from sqlite3.h. They are not imported, because Python can be built without the sqlite3
# module.
_OK, _PRAGMA, _ATTACH, _DETACH = 0, 19, 24, 25


class SQLiteSession(Session):
    driver_attributes = ("row_factory", "text_factory")

    def __init__(self, raw: Any, params: dict[str, Any], opened_at: float) -> None:
        super().__init__(raw, params, opened_at)
        self._is_changed = False
        raw.set_authorizer(self._observe)

    def reset(self, connection: Any) -> bool:
        return not (self._is_changed or self.raw.in_transaction)

    def is_alive(self, idle_seconds: float) -> bool:
        return True

    def _observe(
        self, action: int, _name: object, _value: object, schema: object, _view: object
    ) -> int:
        """The authorizer callback, which allows every statement.

        It marks the session as changed after PRAGMA, ATTACH, DETACH or a use of temporary objects.
        """
        if action in (_PRAGMA, _ATTACH, _DETACH) or schema == "temp":
            self._is_changed = True
        return _OK
