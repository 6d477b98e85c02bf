"""Read the output of single attempts, and checkpoints for display."""

import json
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.database.exact_json import unpack
from distcron_app.jobs import registry
from distcron_app.jobs.secrets import masking
from distcron_app.models import ChainStart, Run, RunOutput
from distcron_app.workers.attempts.results import secrets_of
from distcron_app.workers.output.capture import clean_text


def attempt_output(run: Run, number: int | None) -> str:
    """Return the output of an attempt, the latest if ``number`` is None.

    Raise LookupError if the run has no such attempt.
    """
    if number is not None:
        if not 1 <= number <= run.attempt:
            message = _("Run %(run)d has no attempt %(number)d.")
            raise LookupError(message % {"run": run.pk, "number": number})
        ended = run.attempts.filter(number=number).values_list("output", flat=True).last()
        if ended or number < run.attempt:
            return ended or ""
    return RunOutput.objects.filter(pk=run.pk).values_list("output", flat=True).first() or ""


def masked_checkpoint(run: Run) -> Any:
    """Return the run's checkpoint with its secrets masked and lone surrogates replaced."""
    if run.is_concealed:
        return masking.MASK
    declared = registry.declared_secrets(run.job, run.arguments)
    inherited = ""
    if run.has_parent and run.checkpoint is not None:
        starts = ChainStart.objects.filter(pk=run.pk)
        inherited = starts.values_list("exact_result", flat=True).first() or ""
    data = unpack(run.checkpoint)
    masked = masking.masked_data(data, run.arguments, declared, secrets_of(inherited))
    return json.loads(clean_text(json.dumps(masked, ensure_ascii=False)))
