"""Validate the schedules defined in code, and compare them with the stored ones.

Nothing here writes to the database, so nodes may use it. ``transfer.sync`` stores the definitions.
"""
