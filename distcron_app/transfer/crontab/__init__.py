"""Translate the lines of a crontab into schedules, and schedules into crontab lines."""
