"""HTTP requests to webhooks and ping URLs, which are secrets and never appear in errors."""

import dataclasses
import json
import math
import urllib.error
import urllib.request
from collections.abc import Iterable, Mapping
from http.client import HTTPException
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from django.utils.http import parse_http_date_safe

from distcron_app.clock import utc_now

# The timeout applies to each network operation, not to the whole exchange.
TIMEOUT_SECONDS = 10.0
_MAX_BODY_BYTES = 4096
_MAX_SUMMARY_LENGTH = 210
_MAX_RETRY_AFTER_SECONDS = 86_400.0
# Parts of a URL of at least this length are masked as tokens. Shorter parts are words such as
# "webhooks".
_MIN_TOKEN_LENGTH = 16


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    """The result of a request. ``summary`` is safe to store, log and display."""

    summary: str
    # The HTTP status code, or 0 if there was no response.
    status: int = 0
    retry_after_seconds: float = 0.0
    # The start of the body, which may repeat a secret.
    body: str = dataclasses.field(default="", repr=False)

    @property
    def is_success(self) -> bool:
        """Return True for any 2xx status, whatever the body."""
        return 200 <= self.status < 300


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Refuses redirects, which would turn the POST into a GET and lose the message."""

    def redirect_request(self, *args: Any, **options: Any) -> None:
        return None


_opener = urllib.request.build_opener(_NoRedirects)


def post(
    url: str, body: bytes, *, headers: Mapping[str, str], secrets: Iterable[str] = ()
) -> Response:
    """Send a POST request. Network errors are returned, not raised."""
    hidden = [*url_secrets(url), *secrets]
    try:
        # Opening the URL is safe, because the settings accept only http and https.
        request = urllib.request.Request(url, body, {"User-Agent": "distcron", **headers})  # noqa: S310
        response = _opener.open(request, timeout=TIMEOUT_SECONDS)
    except urllib.error.HTTPError as error:
        response = error
    except (OSError, HTTPException, ValueError) as error:
        cause = str(getattr(error, "reason", "") or error) or type(error).__name__
        return Response(summary=_summary(cause, hidden))
    text = _read(response)
    return Response(
        status=response.status,
        summary=_summary(f"HTTP {response.status}: {text or response.reason}", hidden),
        retry_after_seconds=_retry_after(response.headers, text),
        body=text,
    )


def extend_url(url: str, segment: str = "", **parameters: str) -> str:
    """Return ``url`` with another path segment and further query parameters.

    >>> extend_url("https://example.com/ping/?create=1", "start", rid="7")
    'https://example.com/ping/start?create=1&rid=7'
    """
    parts = urlsplit(url)
    path = f"{parts.path.rstrip('/')}/{segment}" if segment else parts.path
    query = dict(parse_qsl(parts.query, keep_blank_values=True)) | parameters
    return parts._replace(path=path, query=urlencode(query)).geturl()


def printable(text: str) -> str:
    """Return ``text`` on one line, without characters that a database or terminal rejects."""
    return "".join(filter(str.isprintable, " ".join(text.split())))


def _read(response: Any) -> str:
    """Return the start of the body, with one read so that a slow body cannot hold the thread."""
    with response:
        try:
            body: bytes = response.read1(_MAX_BODY_BYTES)
        except OSError, HTTPException, ValueError:
            return ""
    return body.decode(json.detect_encoding(body), errors="replace")


def url_secrets(url: str) -> list[str]:
    """Return the URL, and the parts of it that an error may quote separately."""
    parts = urlsplit(url)
    # Strip the "bot" that precedes the token in Telegram's path.
    pieces = [each.removeprefix("bot") for each in parts.path.split("/")]
    pieces += [value for _name, value in parse_qsl(parts.query)]
    tokens = [each for each in pieces if len(each) >= _MIN_TOKEN_LENGTH]
    return [url, parts.path.strip("/"), parts.query, *tokens]


def _summary(text: str, secrets: Iterable[str]) -> str:
    text = printable(text)
    for secret in filter(None, secrets):
        text = text.replace(secret, "…")
    return text[:_MAX_SUMMARY_LENGTH]


def _retry_after(headers: Mapping[str, str], body: str) -> float:
    """Return the requested delay in seconds (RFC 9110, section 10.2.3), or 0."""
    value = headers.get("Retry-After", "").strip()
    if (date := parse_http_date_safe(value)) is not None:
        return _seconds(date - utc_now().timestamp())
    return _seconds(value) or _retry_after_in_body(body)


def _retry_after_in_body(body: str) -> float:
    """Read Discord's ``retry_after`` or Telegram's ``parameters.retry_after``."""
    try:
        document = json.loads(body)
        return _seconds(document.get("parameters", document).get("retry_after"))
    except ValueError, AttributeError, RecursionError:
        return 0.0


def _seconds(value: Any) -> float:
    try:
        seconds = float(value)
    except TypeError, ValueError, OverflowError:
        return 0.0
    return min(max(seconds, 0.0), _MAX_RETRY_AFTER_SECONDS) if math.isfinite(seconds) else 0.0
