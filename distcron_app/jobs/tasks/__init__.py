"""Celery and Django tasks as jobs."""
