"""Django's task backends for tests, for a project that has distcron's options on ``@task``."""

from distcron_app.task_backend import Task, framework


class ImmediateBackend(framework.backend_module("immediate").ImmediateBackend):  # type: ignore[misc]
    """Calls a task at once. It accepts distcron's options, and ignores them."""

    task_class = Task


class DummyBackend(framework.backend_module("dummy").DummyBackend):  # type: ignore[misc]
    """Keeps the calls in ``results``. It accepts distcron's options, and ignores them."""

    task_class = Task
