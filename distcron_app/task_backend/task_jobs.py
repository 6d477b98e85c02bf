"""The job that executes a task, and whether a stored call fits its function."""

import dataclasses
import inspect
import json
from collections.abc import Mapping
from typing import Any

from distcron_app.jobs import registry, task_calls

# A key in a stored call; see ``TaskJob.mark_call()``.
_FITS_INNER = "fits_inner"
_MAX_VERDICTS = 1000

# The jobs of the tasks by dotted path, once ``registration.load()`` has run.
jobs: dict[str, TaskJob] = {}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskJob(registry.Job):
    """The job that executes ``task``. ``positional`` names the task's positional parameters."""

    task: Any = dataclasses.field(hash=False)
    positional: tuple[str, ...]
    # Whether equal calls that wait are merged, and whether only equal ones share ``max_active``.
    is_unique: bool
    limits_equal_calls: bool
    # The names of the options that ``POLICIES`` sets, and the messages about the decorator's
    # options that were left out.
    overridden: frozenset[str]
    decorator_problems: tuple[str, ...]
    # The signature of the function that is called, and of the one that its decorators wrap.
    outer: inspect.Signature = dataclasses.field(hash=False)
    inner: inspect.Signature = dataclasses.field(hash=False)
    # Binding is slow, and most calls of a task have the same argument names.
    _verdicts: dict[tuple[bool, int, str], bool] = dataclasses.field(
        default_factory=dict, compare=False
    )

    @property
    def options(self) -> Mapping[str, Any]:
        """The fields of the task's schedule."""
        return self.schedules[0].columns

    def keyword_at(self, index: int) -> str:
        """Return the keyword that can replace the positional argument at ``index``, or ""."""
        if index >= len(self.positional):
            return ""
        parameter = self.inner.parameters[self.positional[index]]
        return "" if parameter.kind is parameter.POSITIONAL_ONLY else parameter.name

    def limits(self, max_active: int | None) -> dict[str, object]:
        limits = {
            "unique": self.is_unique,
            "max_active": not self.limits_equal_calls and max_active,
        }
        return {name: value for name, value in limits.items() if value}

    def check(self, arguments: object) -> dict[str, Any]:
        """Return the arguments as they are. Django's tasks ignore annotations."""
        return dict(arguments) if isinstance(arguments, Mapping) else {}

    def mark_call(self, call: dict[str, Any]) -> None:
        """Record in a new call of a decorated task whether it fits the wrapped function.

        A decorator may add or take arguments. Only if the call fits here does a node that it does
        not fit have other code.
        """
        if self.inner is not self.outer and self._fits(self.inner, call):
            call[_FITS_INNER] = True

    def refuses_call(self, arguments: Mapping[str, Any]) -> bool:
        try:
            call = arguments[task_calls.CALL]
            if _FITS_INNER in call and not self._fits(self.inner, call):
                return True
            return not self._fits(self.outer, call)
        except LookupError, TypeError, ValueError:
            return False  # The worker reports a call that is missing or damaged.

    def _fits(self, signature: inspect.Signature, call: Mapping[str, Any]) -> bool:
        key = (signature is self.outer, call["positional"], call["names"])
        if (fits := self._verdicts.get(key)) is None:
            count = call["positional"]
            keywords = dict.fromkeys(json.loads(call["names"])[count:])
            try:
                fits = bool(signature.bind(*range(count + self.task.takes_context), **keywords))
            except TypeError:
                fits = False
            if len(self._verdicts) < _MAX_VERDICTS:
                self._verdicts[key] = fits
        return fits
