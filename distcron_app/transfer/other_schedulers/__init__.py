"""Translate the schedules of celery beat and django-q, and match them with earlier imports."""
