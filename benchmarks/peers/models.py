"""Run history for the simple loop in ``tutorial.py``."""

from django.db import models


class Occurrence(models.Model):
    """One run of a schedule."""

    number = models.BigIntegerField(unique=True)
    started_at = models.DateTimeField(auto_now_add=True)
    finished_at = models.DateTimeField(null=True)

    def __str__(self) -> str:
        return str(self.number)
