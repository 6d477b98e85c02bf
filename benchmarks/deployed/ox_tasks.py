"""The jobs in django-ox, which finds a task by the path of its function."""

from django.tasks import task

from benchmarks.deployed import work


@task
def frequent() -> None:
    work.run_frequent()


@task
def long() -> None:
    work.run_long()
