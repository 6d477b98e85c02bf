"""Describe how maintenance mode affects a run."""

from __future__ import annotations

import dataclasses
from datetime import datetime

from django.utils.translation import gettext as _

from distcron_app.queries.run_explanations.output import escape_control_characters


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MaintenancePeriod:
    """A period of maintenance mode. ``by`` and ``reason`` are empty if they are hidden."""

    since: datetime | None
    until: datetime | None
    by: str
    reason: str

    def describe(self, sentence: str) -> str:
        """Return ``sentence``, followed by who began the period and why."""
        if not (self.by or self.reason):
            return sentence
        params = {
            "who": escape_control_characters(self.by) or _("an unknown user"),
            "why": escape_control_characters(self.reason),
        }
        return f"{sentence} " + _("Turned on by %(who)s: “%(why)s”.") % params
