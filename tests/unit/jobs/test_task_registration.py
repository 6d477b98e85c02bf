"""Jobs made from Django tasks. The host tests use the real framework."""

import pytest

from distcron_app import job
from distcron_app.jobs import registry
from distcron_app.jobs.sending import django_tasks


def refund(card: str) -> None:
    pass


class Task:
    func = staticmethod(refund)
    takes_context = False


@pytest.mark.parametrize(
    ("options", "count"), [({}, 2), ({"permission": "shop.refund"}, 1), ({"secret": "card"}, 1)]
)
def test_a_restricted_task_gets_no_unrestricted_name(monkeypatch, options, count):
    monkeypatch.setattr(registry, "_jobs", {})
    monkeypatch.setattr(django_tasks, "task_classes", lambda: (Task,))
    monkeypatch.setattr(django_tasks, "find_tasks", lambda _patterns: [Task()])
    job(name="shop.urgent_refund", **options)(Task())  # a copy, as from Task.using()
    registry.register_django_tasks()
    assert len(registry.names()) == count
