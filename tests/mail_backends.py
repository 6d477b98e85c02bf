"""Email backends of a project, and the settings that select a backend."""

from typing import Any

from django.core.mail.backends import base, console, locmem, smtp

SETTING = "MAILERS['default']"


class Captured(locmem.EmailBackend):
    pass


class SentAndPrinted(smtp.EmailBackend, console.EmailBackend):
    pass


class Service(base.BaseEmailBackend):
    def send_messages(self, email_messages: Any) -> int:
        return len(email_messages)


class Unconfigured(Service):
    def __init__(self, **kwargs: Any) -> None:
        raise KeyError("API_KEY")


def use_backend(settings: Any, name: str, module: str = __name__) -> None:
    """Select one of Django's backends by its module's name, or a class of ``module``."""
    path = f"django.core.mail.backends.{name}.EmailBackend"
    if not name.islower():
        path = f"{module}.{name}"
    options = {"host": "127.0.0.1"} if name in ("smtp", "SentAndPrinted") else {}
    settings.MAILERS = {"default": {"BACKEND": path, "OPTIONS": options}}
