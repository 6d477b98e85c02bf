"""Silences: known failures that temporarily raise no alerts."""

from typing import NamedTuple
from urllib.parse import urlencode

from django.db import models
from django.utils.translation import gettext_lazy as _

from distcron_app.clock import utc_now
from distcron_app.database.instants import InstantField
from distcron_app.jobs.workloads import has_left_code
from distcron_app.models.base import PrimaryModel
from distcron_app.models.job_targets import TARGET_LENGTH, job_label, without_prefix
from distcron_app.models.schedules import Schedule


class FailureKey(NamedTuple):
    """Identifies the failures of one job with one fingerprint, in all schedules.

    ``target`` is the command, program or Celery task that a built-in job runs, and "" for other
    jobs.
    """

    job: str
    target: str
    fingerprint: str

    @property
    def label(self) -> str:
        """Return the name of the job for display."""
        return without_prefix(job_label(self.job, self.target))

    @property
    def has_left_code(self) -> bool:
        return has_left_code(self.job)

    @property
    def query(self) -> str:
        """Return the query string that selects the group on the failures page and the run list."""
        parts = {"job": self.job, "target": self.target, "failure": self.fingerprint}
        return urlencode({name: value for name, value in parts.items() if value})


class FailureSilence(PrimaryModel):
    """Suppresses alerts for a schedule's failures with this fingerprint.

    The failures are still displayed, marked as silenced.
    """

    schedule = models.ForeignKey(
        Schedule,
        on_delete=models.CASCADE,
        db_index=False,  # the unique constraint's index begins with this column
        related_name="silences",
        verbose_name=_("schedule"),
    )
    fingerprint = models.CharField(_("fingerprint"), max_length=100)
    until = InstantField(_("until"))
    reason = models.CharField(_("reason"), max_length=500)
    by = models.CharField(_("by"), max_length=150)
    at = InstantField(_("at"), default=utc_now)

    class Meta:
        verbose_name = _("silence")
        verbose_name_plural = _("silences")
        default_permissions = ()
        permissions = [("silence_failure", _("Can silence failures"))]
        constraints = [
            models.UniqueConstraint(
                fields=["schedule", "fingerprint"], name="distcron_silence_failure"
            )
        ]

    def __str__(self) -> str:
        return f"{self.fingerprint} ({self.until:%Y-%m-%d %H:%M})"


class JobSilence(PrimaryModel):
    """Suppresses alerts for a job's failures with this fingerprint, in any schedule."""

    job = models.CharField(_("job"), max_length=100)
    target = models.CharField(max_length=TARGET_LENGTH, blank=True)
    fingerprint = models.CharField(_("fingerprint"), max_length=100)
    until = InstantField(_("until"))
    reason = models.CharField(_("reason"), max_length=500)
    by = models.CharField(_("by"), max_length=150)
    at = InstantField(_("at"), default=utc_now)

    class Meta:
        verbose_name = _("silence")
        verbose_name_plural = _("silences")
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(
                fields=["job", "target", "fingerprint"], name="distcron_silence_job"
            )
        ]

    def __str__(self) -> str:
        return f"{self.error.label}: {self.fingerprint}"

    @property
    def error(self) -> FailureKey:
        return FailureKey(self.job, self.target, self.fingerprint)
