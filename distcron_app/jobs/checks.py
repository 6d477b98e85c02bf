"""The system check of argument types, and the severity of messages about schedules in code."""

from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

from django.core.checks import CheckMessage, Error, Warning, register
from django.utils.translation import gettext as _

from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry

_tolerated: ContextVar[bool] = ContextVar("_tolerated", default=False)


@register("distcron")
def check_argument_types(app_configs: object, **kwargs: Any) -> list[CheckMessage]:
    """Report the parameters whose types cannot be loaded.

    That is only a warning, because an error would stop ``migrate`` and the other jobs.
    """
    return [
        Warning(
            str(InvalidArguments(job.name, {path: problem})),
            hint=_("The job refuses every value for it."),
            obj=job.source,
            id="distcron.W080",
        )
        for job in registry.all_jobs()
        for path, problem in job.signature.problems()
    ]


def definition_problem(text: str, **kwargs: Any) -> CheckMessage:
    """Return the system check message for an invalid schedule that is defined in code.

    It is an error, or a warning inside ``definitions_tolerated()``.
    """
    message_class = Warning if _tolerated.get() else Error
    return message_class(text, **kwargs)


def definitions_tolerated() -> AbstractContextManager[object]:
    """Make the system checks in the block report invalid schedule definitions as warnings.

    A node can then start despite them, and run the valid schedules.
    """
    return _tolerated.set(True)
