"""Settle the runs that a fault or a deploy has left behind."""
