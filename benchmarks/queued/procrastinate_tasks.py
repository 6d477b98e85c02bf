"""The part of Django's ``@task`` that the benchmarks use. Procrastinate has no backend for it."""

from collections.abc import Callable

from procrastinate.contrib.django import app


class Task:
    """A Procrastinate task. It takes only keyword arguments, so they wrap the positional ones."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._task = app.task(name=function.__name__)(lambda arguments: function(*arguments))

    def enqueue(self, *arguments: object) -> None:
        self._task.defer(arguments=arguments)
