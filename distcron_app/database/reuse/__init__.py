"""Reuse database connections across the runs of a worker process.

This works like Django's PostgreSQL pool. When a run ends, its driver connection is reset and
stored, and Django considers it closed. The next ``connect()`` in any thread receives it instead of
a new one, so Django's set-up and the ``connection_created`` receivers run as usual. A connection
that cannot be reset is closed.
"""
