"""Management commands and programs as jobs."""
