"""A primary and its replica, for tests of failovers. Neither loses a commit in ``fail_over()``."""

from contextlib import ExitStack

from tests.hosts.databases import query
from tests.services import HOST, wait_for
from tests.services.mysql import MySQLServer
from tests.services.postgres import PostgresReplica, postgres_cluster


class _Pair(ExitStack):
    """Use it in ``with``. ``url``, ``port``, ``kill9()`` and ``start()`` are the primary's."""

    def __enter__(self):
        try:
            self.primary = self.enter_context(self._new_primary())
            self.add_replica()
        except BaseException:
            self.close()
            raise
        return self

    def __getattr__(self, name):
        return getattr(vars(self)["primary"], name)

    def fail_over(self, old_primary):
        """Leave the primary "killed" or "read_only", promote the replica, and return the former."""
        old = self.primary
        {"killed": old.kill9, "read_only": self._make_read_only}[old_primary]()
        self._promote()
        self.primary, self.replica = self.replica, None
        self.on_promotion()
        return old

    def on_promotion(self):
        """Replace this to send new connections to the new primary."""


class PostgresPair(_Pair):
    """With synchronous replication, so a commit on the old primary waits for ever."""

    def __init__(self, *settings):
        super().__init__()
        self._settings = settings

    def _new_primary(self):
        return postgres_cluster("wal_keep_size = 256MB", *self._settings)

    def add_replica(self):
        self.replica = self.enter_context(PostgresReplica(self.primary, delay="0"))
        self._configure("wal_retrieve_retry_interval = '100ms'", self.replica)
        self._configure("synchronous_standby_names = '*'", self.primary)
        sql = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
        wait_for(lambda: query(self.primary.url, sql), what="synchronous replication")

    def _make_read_only(self):
        self._configure("default_transaction_read_only = on", self.primary)

    def _promote(self):
        assert query(self.replica.url, "SELECT pg_promote() AS done") == [{"done": True}]

    def _configure(self, setting, server):
        query(server.url, f"ALTER SYSTEM SET {setting}")
        query(server.url, "SELECT pg_reload_conf()")


class _ReplicatingMySQL(MySQLServer):
    def command(self):
        return [
            *(each for each in super().command() if each != "--skip-log-bin"),
            *(f"--server-id={self.port}", "--gtid-mode=ON", "--enforce-gtid-consistency"),
            *("--plugin-load-add=semisync_source.so", "--plugin-load-add=semisync_replica.so"),
            "--sync-binlog=0",
        ]

    def _initialise(self):
        super()._initialise()
        (self._data / "auto.cnf").unlink()  # each server needs its own UUID


class MySQLPair(_Pair):
    """With semisynchronous replication. It can fail over once."""

    def _new_primary(self):
        return _ReplicatingMySQL()

    def add_replica(self):
        self.replica = self.enter_context(_ReplicatingMySQL())
        for server in (self.primary, self.replica):
            query(server.url, "RESET BINARY LOGS AND GTIDS")
        for sql in (
            "SET GLOBAL rpl_semi_sync_replica_enabled = ON, GLOBAL super_read_only = ON",
            f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{HOST}', SOURCE_USER = 'root', "
            f"SOURCE_PORT = {self.primary.port}, SOURCE_AUTO_POSITION = 1",
            "START REPLICA",
        ):
            query(self.replica.url, sql)
        query(self.primary.url, "SET GLOBAL rpl_semi_sync_source_enabled = ON")

    def _make_read_only(self):
        query(self.primary.url, "SET GLOBAL super_read_only = ON")

    def _promote(self):
        url = self.replica.url
        query(url, "STOP REPLICA IO_THREAD")
        (status,) = query(url, "SHOW REPLICA STATUS")
        sql = "SELECT WAIT_FOR_EXECUTED_GTID_SET(%s, 60) AS timed_out"
        assert query(url, sql, [status["Retrieved_Gtid_Set"]]) == [{"timed_out": 0}]
        query(url, "STOP REPLICA")
        query(url, "SET GLOBAL read_only = OFF")
