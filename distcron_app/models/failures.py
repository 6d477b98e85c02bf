"""The earlier path of ``silences``, which the pickled querysets of released versions name."""

from distcron_app.models.silences import FailureKey, FailureSilence, JobSilence

__all__ = ["FailureKey", "FailureSilence", "JobSilence"]
