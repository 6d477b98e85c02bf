"""Environment names, and the rule for which schedules run in an environment.

``models.environments`` expresses the same rule in SQL.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from django.utils.translation import gettext as _

EVERYWHERE = "*"
STAMP_LENGTH = 100
# Names are ASCII, so that every database encoding and collation compares them as Python does.
_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]*")


class CopiedWork(NamedTuple):
    """The highest id of each model when the database was found to be a copy."""

    schedule: int
    run: int
    backfill: int


class Environment(NamedTuple):
    """A process's environment. ``name`` is "" if ENVIRONMENT is unset or is not a valid name.

    A node that holds ``copied`` work treats it as another environment's.
    """

    name: str = ""
    defaults: tuple[str, ...] = ()
    copied: CopiedWork | None = None

    @classmethod
    def labelled(cls, label: str, defaults: tuple[str, ...]) -> Environment:
        """Return the environment for the settings ENVIRONMENT and DEFAULT_ENVIRONMENTS.

        >>> Environment.labelled(" Production EU", ()).name
        'production-eu'
        """
        name = environment_name(label)
        return cls(name if _NAME.fullmatch(name) else "", defaults)

    @property
    def stamp(self) -> str:
        """Return the name, shortened to fit the columns that store it with alerts and nodes."""
        return self.name[:STAMP_LENGTH]

    @property
    def of_tasks(self) -> str:
        """Return ``environments`` for a task, so that it alerts wherever it is enqueued."""
        return "*" if self.defaults else ""

    def binding(self, environments: str, *, is_restricted: bool) -> str | None:
        """Return the environment name to which a new run must be tied, or None if there is none.

        The result is stored as ``requested_in``. ``environments`` is the schedule's field. If the
        schedule does not start automatically here, the run is always tied to this environment.
        Otherwise no tie is needed if the schedule is already limited to this environment alone, or
        if ``is_restricted`` is false. The latter means that neither the project nor any schedule
        lists environments. ENVIRONMENT is then only a label, which may differ between servers.
        """
        if not self.runs(environments):
            return self.name
        is_shared = self.limit(environments) != (self.name,)
        return self.name if self.name and is_restricted and is_shared else None

    def limit(self, environments: str) -> tuple[str, ...]:
        """Return the names that a schedule's ``environments`` allows; empty means everywhere."""
        names = tuple(environments.lower().split(" ")) if environments else self.defaults
        return () if names == (EVERYWHERE,) else names

    def runs(self, environments: str) -> bool:
        """Return whether a schedule with these ``environments`` starts automatically here."""
        names = self.limit(environments)
        return not names or bool(self.name and self.name in names)


def environment_name(label: str) -> str:
    """Return a label in lower case, with a hyphen for each run of whitespace in it."""
    return "-".join(label.lower().split())


def join_environments(labels: Iterable[str]) -> str:
    """Return the text that stores a list of environments."""
    return " ".join(map(environment_name, labels))


def normalize_environments(text: str) -> str:
    """Return the stored spelling of names that are separated by commas or whitespace.

    >>> normalize_environments("Production,  staging production")
    'production staging'
    """
    return " ".join(dict.fromkeys(text.lower().replace(",", " ").split()))


def environments_problem(names: Iterable[str]) -> str:
    """Return a validation message for normalized names, or "" if they are valid."""
    distinct = list(dict.fromkeys(names))
    if EVERYWHERE in distinct:
        is_combined = len(distinct) > 1
        return _("* means every environment. Remove it or the names.") if is_combined else ""
    message = _(
        "%.60r is not a valid environment name. Use ASCII letters, digits, '-', '_' and '.', "
        "starting with a letter or digit."
    )
    return next((message % name for name in distinct if not _NAME.fullmatch(name)), "")


def unnamed_problem() -> str:
    """Return the error message for a limit to environments while ENVIRONMENT is not set."""
    return _("DISTCRON['ENVIRONMENT'] is not set to a valid environment name.")


def unnamed_fix() -> str:
    """Return the fix for ``unnamed_problem()``."""
    return _("Set it in every environment, for example to 'production' or 'staging'.")
