"""Queries about schedules: finding them, their changes, and the runs that they will start."""
