"""The Django app of the ``task_backends`` benchmark. Every backend runs the same tasks."""
