"""Queries that decide whether scheduling works now: stalls, backlogs, health and metrics."""
