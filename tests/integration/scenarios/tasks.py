"""The tasks that scenarios enqueue. The driver decides what each attempt does."""

from collections.abc import Callable
from typing import Any

from tests.sample_tasks import task

# What the next attempt does, given its arguments.
bodies: list[Callable[[dict[str, int]], Any]] = []


@task
def send(number: int) -> Any:
    return bodies.pop()({"number": number})


@task
def resize(number: int) -> Any:
    return bodies.pop()({"number": number})
