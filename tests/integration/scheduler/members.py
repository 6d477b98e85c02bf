"""Cluster members without a process, and a lock backend that counts calls."""

from collections.abc import Collection, Mapping

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.errors import LockUnavailable
from distcron_app.lifecycle import Finished
from distcron_app.locks.base import Lease, LockBackend
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Node
from distcron_app.scheduler.claiming import dispatch
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from tests.clock import OffsetClock
from tests.factories import make_node

CONFIG = Config(lock_backend="memory", lock_ttl_seconds=15, misfire_grace_seconds=30)


class CountingBackend(MemoryLockBackend):
    """The memory backend, with a call counter and a simulated outage."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[str] = []
        self.is_unavailable = False

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        self.calls.append("acquire")
        if self.is_unavailable:
            raise LockUnavailable("memory", "switched off by the test")
        return super().acquire(wanted, ttl_ms)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        self.calls.append("renew")
        if self.is_unavailable:
            raise LockUnavailable("memory", "switched off by the test")
        return super().renew(leases, ttl_ms)


class Member:
    """A node without a process: a dispatcher with its own row and leases."""

    def __init__(self, backend: LockBackend, config: Config = CONFIG, **options) -> None:
        self.clock = OffsetClock()
        self.row: Node = make_node()
        self.leases = LeaseRegistry(15_000, clock=self.clock)
        self.dispatcher = Dispatcher(
            config=config,
            clock=self.clock,
            find_level=lambda name: Level(name=name, parts=("memory",), backend=backend),
            leases=self.leases,
            **options,
        )

    def tick(self, capacity: int = 100) -> dispatch.Tick:
        return self.dispatcher.tick(self.row.pk, capacity)

    def finish(self, run: lifecycle.ClaimedRun) -> None:
        if run.state == "claimed":
            lifecycle.start([run], self.row.pk)
        lifecycle.finish(
            [
                Finished(
                    run_id=run.run_id,
                    fencing_token=run.fencing_token,
                    owner_token=run.owner_token,
                    state="succeeded",
                    finished_at=database_now(),
                )
            ]
        )
        self.leases.release_runs([run.run_id])
