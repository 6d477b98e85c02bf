"""Decide whether a run starts, waits, is skipped or is retried."""
