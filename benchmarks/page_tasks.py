"""The 30 tasks of the ``pages`` and ``call_search`` benchmarks."""

from typing import Any

from django.tasks import task


def _define(name: str) -> Any:
    def function(order_id: int, email: str = "", token: str = "", shop: int = 1) -> None:
        pass

    function.__name__ = function.__qualname__ = name
    globals()[name] = task(function)
    return globals()[name]


TASKS = [_define(f"handle_{number:02}") for number in range(30)]
