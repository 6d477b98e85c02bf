"""Repair or end the runs that a crash, a clock error or a deployment has left behind."""
