"""The class of the tasks that ``@task`` creates, which keeps the decorator's options."""

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any

from django.tasks import base


class _CollectsPolicy(type):
    """Moves the keywords that are not fields to ``policy``, where a system check validates them.

    ``__init__()`` could not do that for a subclass, because ``@dataclass`` writes a new one.
    """

    def __call__(cls, **keywords: Any) -> Any:
        known = getattr(cls, "__dataclass_fields__")  # noqa: B009 - unknown to mypy
        options = {name: keywords.pop(name) for name in list(keywords) if name not in known}
        keywords["policy"] = {**keywords.get("policy", {}), **options}
        return super().__call__(**keywords)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Task(base.Task, metaclass=_CollectsPolicy):  # type: ignore[type-arg]
    """A task that accepts the options of ``POLICIES`` as keywords, and has them in ``policy``."""

    policy: Mapping[str, Any] = dataclasses.field(default_factory=dict, hash=False)


def policy_of(task: Any) -> Mapping[str, Any]:
    """Return the options on a task's decorator. A task of another class has none."""
    return task.policy if isinstance(task, Task) else {}


@functools.cache
def own_fields(task_class: Any) -> tuple[str, ...]:
    """Return the names of the fields that a project's class adds, and that a call can set."""
    inherited = (Task if issubclass(task_class, Task) else base.Task).__dataclass_fields__
    fields = dataclasses.fields(task_class)
    return tuple(each.name for each in fields if each.init and each.name not in inherited)
