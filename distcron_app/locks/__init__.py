"""Distributed locks: the backends, the lock levels built from them, and the public ``lock()``."""

from distcron_app.locks.named import Held, lock

__all__ = ["Held", "lock"]
