"""The Celery app of django-celery-beat's processes."""

from celery import Celery
from django.core.management import call_command

app = Celery("host")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task(name="stamp")  # type: ignore[untyped-decorator]
def stamp(path: str) -> None:
    call_command("stamp", path)
