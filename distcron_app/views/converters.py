"""URL converters for schedule keys and unknown API paths."""

from contextvars import ContextVar

from django.urls import is_valid_path
from django.urls.converters import StringConverter
from django.utils import translation
from django.utils.http import urlsafe_base64_decode, urlsafe_base64_encode

_ENCODED = "~"

_is_probing = ContextVar("distcron_is_probing", default=False)


class ScheduleKey(StringConverter):
    """A converter for any schedule key: forms require a slug, but code can store other text.

    A key that cannot be a path segment is written as "~" followed by its base64url encoding.
    """

    def to_python(self, value: str) -> str:
        key = urlsafe_base64_decode(value[1:]).decode() if value.startswith(_ENCODED) else value
        if "\0" in key:
            raise ValueError("Keys cannot contain NUL.")
        return key

    def to_url(self, value: object) -> str:
        key = str(value)
        is_segment = key.isprintable() and "/" not in key and key not in ("", ".", "..")
        if is_segment and not key.startswith(_ENCODED):
            return key
        return _ENCODED + urlsafe_base64_encode(key.encode())


class UnknownPath(StringConverter):
    """A converter for unknown paths under ``api/``, which get a JSON 404.

    A project that includes distcron's URLs without a prefix may have its own ``api/`` routes later
    in its URLconf. This converter does not match those paths, so that they stay reachable.
    """

    regex = r"[\s\S]*"

    def to_python(self, value: str) -> str:
        if _is_probing.get() or _is_project_route(value):
            raise ValueError(value)
        return value


def _is_project_route(rest: str) -> bool:
    with _is_probing.set(True):
        for root in ("/api/", f"/{translation.get_language()}/api/"):
            match = is_valid_path(f"{root}locks")
            if match and "distcron" in match.app_names:
                # Also try the path with a trailing slash, to which APPEND_SLASH would redirect.
                return bool(is_valid_path(root + rest) or is_valid_path(f"{root}{rest}/"))
        return False
