"""Django's task backends for tests, for a project that has distcron's options on ``@task``."""

from django.tasks.backends import dummy, immediate

from distcron_app.task_backend import Task


class ImmediateBackend(immediate.ImmediateBackend):
    """Calls a task at once. It accepts distcron's options, and ignores them."""

    task_class = Task


class DummyBackend(dummy.DummyBackend):
    """Keeps the calls in ``results``. It accepts distcron's options, and ignores them."""

    task_class = Task
