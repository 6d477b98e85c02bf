"""Reset MySQL and MariaDB sessions, with mysqlclient or PyMySQL."""

import abc
from typing import Any

from distcron_app.database.reuse.session import Session

_COM_RESET_CONNECTION = 0x1F
# Reads session state, to compare it after each reset with its initial values. Servers differ in
# whether a reset restores these, and a session in which they differ is not reused.
_STATE = """
SELECT @@init_connect, DATABASE(), @@character_set_connection, @@collation_connection, @@sql_mode,
       @@character_set_client, @@character_set_results, @@wait_timeout, CURRENT_ROLE()
"""


class _MySQLSession(Session):
    driver_attributes = ("cursorclass", "encoding", "encoders", "decoders", "converter")

    def __init__(self, raw: Any, params: dict[str, Any], opened_at: float) -> None:
        super().__init__(raw, params, opened_at)
        self._state = self._execute(_STATE)

    def reset(self, connection: Any) -> bool:
        init_connect, database, charset, collation, sql_mode = self._state[:5]
        # Do not reuse a session if init_connect is set. A reset would undo the effects of that SQL,
        # which the server runs only at login.
        if init_connect or not database or not self._reset_server(database):
            return False
        self._execute("SET NAMES %s COLLATE %s, sql_mode = %s", (charset, collation, sql_mode))
        if init_command := self.params.get("init_command"):
            self._execute(init_command)
        return bool(self._execute(_STATE) == self._state)

    def is_alive(self, idle_seconds: float) -> bool:
        try:
            self._execute("DO 0")  # not ping(), which reconnects in some driver versions
        except self.raw.Error:
            return False
        return True

    @abc.abstractmethod
    def _reset_server(self, database: str) -> bool:
        """Roll back, release locks, and drop variables, temporary tables and statements."""

    def _execute(self, sql: str, params: tuple[str, ...] | None = None) -> Any:
        with self.raw.cursor() as cursor:
            cursor.execute(sql, params)
            return cursor.fetchone()


class MysqlclientSession(_MySQLSession):
    def _reset_server(self, database: str) -> bool:
        # mysqlclient resets a session by logging in again with change_user(), which needs the
        # credentials. Give up if an option file is in use, because it may hold the credentials, or
        # an init-command that cannot be repeated here.
        if "user" not in self.params or any(key.startswith("read_default") for key in self.params):
            return False
        password = self.params.get("password", self.params.get("passwd", ""))
        self.raw.change_user(self.params["user"], password, database)
        return True


class PyMySQLSession(_MySQLSession):
    private_attributes = ("_sock", "_execute_command", "_read_ok_packet")

    def fileno(self) -> int:
        return int(self.raw._sock.fileno())

    def _reset_server(self, database: str) -> bool:
        # Send COM_RESET_CONNECTION directly, because PyMySQL has no method for it.
        self.raw._execute_command(_COM_RESET_CONNECTION, b"")
        self.raw._read_ok_packet()
        self.raw.select_db(database)
        return True
