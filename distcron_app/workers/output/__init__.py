"""Capture and read a run's output."""
