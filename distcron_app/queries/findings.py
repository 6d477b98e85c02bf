"""The result of a health check."""

import dataclasses
from collections.abc import Iterator, Sequence
from typing import Self, TypedDict, Unpack

from distcron_app.text.language import gettext_lazy

OK = "ok"
WARNING = "warning"  # degraded, or at risk
PROBLEM = "problem"  # a guarantee is broken, or jobs cannot run

AREAS = {
    "settings": gettext_lazy("settings"),
    "security": gettext_lazy("security"),
    "database": gettext_lazy("database"),
    "redis": gettext_lazy("redis"),
    "quorum": gettext_lazy("quorum"),
    "clocks": gettext_lazy("clock"),
    "nodes": gettext_lazy("nodes"),
    "schedules": gettext_lazy("schedules"),
    "calendars": gettext_lazy("calendars"),
    "imports": gettext_lazy("imports"),
    "notifications": gettext_lazy("notifications"),
    "admin": gettext_lazy("admin"),
    "celery": "Celery",
    "host": gettext_lazy("host"),
    "timing": gettext_lazy("timing"),
    "stopping": gettext_lazy("shutdown"),
}

# The prefix of system check ids.
_SYSTEM_CHECKS = "distcron"


class _Details(TypedDict, total=False):
    subject: str
    consequence: str
    fix: str
    is_outage: bool


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One health check result. ``subject`` names a cache alias, node or schedule, if needed.

    ``code`` is stable and identifies the check, whatever the ``level``. ``consequence`` and ``fix``
    are empty if the check passed. ``is_outage`` marks an unreachable database or lock backend.
    ``is_advice`` marks a warning that does not fail ``--strict``.
    """

    code: str
    level: str
    text: str
    subject: str = ""
    consequence: str = ""
    fix: str = ""
    is_outage: bool = False
    is_advice: bool = False

    @classmethod
    def ok(cls, code: str, text: str, subject: str = "") -> Self:
        return cls(code=code, level=OK, text=text, subject=subject)

    @classmethod
    def advice(cls, code: str, text: str, **fields: Unpack[_Details]) -> Self:
        return cls(code=code, level=WARNING, text=text, is_advice=True, **fields)

    @classmethod
    def warning(cls, code: str, text: str, **fields: Unpack[_Details]) -> Self:
        return cls(code=code, level=WARNING, text=text, **fields)

    @classmethod
    def problem(cls, code: str, text: str, **fields: Unpack[_Details]) -> Self:
        return cls(code=code, level=PROBLEM, text=text, **fields)

    @property
    def area(self) -> str:
        """Return the first part of the code, or "settings" for a system check."""
        area = self.code.partition(".")[0]
        return "settings" if area == _SYSTEM_CHECKS else area

    @property
    def area_name(self) -> str:
        """Return the translated name of the area, or the prefix of another app's check."""
        return str(AREAS.get(self.area, self.area))


def merge_passed(findings: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the findings, merging the passed ones for each subject into one."""
    passed: dict[tuple[str, str], list[str]] = {}
    for finding in findings:
        if finding.level == OK:
            passed.setdefault((finding.area, finding.subject), []).append(finding.text)
    for finding in findings:
        if finding.level != OK:
            yield finding
        elif texts := passed.pop((finding.area, finding.subject), None):
            yield Finding.ok(finding.code, " · ".join(texts), subject=finding.subject)
