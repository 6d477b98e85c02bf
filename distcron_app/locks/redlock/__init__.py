"""The Redlock backend: a lock is held when a majority of independent Redis instances grant it."""
