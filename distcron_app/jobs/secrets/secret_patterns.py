"""Recognize secrets by their name, or by their position in a URL or a command line."""

import functools
import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

MASK = "••••"

_WORDS = re.compile("[A-Z]+(?![a-z])[0-9]*|[A-Z]?[a-z]+[0-9]*")
_BASIC_WORD = re.compile(
    "(password|passwd|passphrase|secret|token|key|auth|authorization|credential)s?[0-9]*"
)
_OTHER_WORD = re.compile(
    "(.*(password|passwd|passphrase|secret|token)|(db)?pwd|pw|creds|jwt|bearer|cookie"
    "|(api|access|app|auth|private|secret|signing|encryption|license|master|ssh)key"
    "|(db|pg|ssh|smtp|ftp|user|admin|store|key)pass)s?[0-9]*"
)
# Names that contain "key", "token" or "pass" but are not secret. Any other kind of key stays
# secret, because showing stripe_key is worse than hiding shelf_key.
_ORDINARY = re.compile(
    r"\b(sort|sorting|order|group|lookup|search|filter|join|index|primary|foreign|natural|unique"
    r"|partition|shard|row|column|field|cache|redis|s3|object|blob|bucket|file|source|target"
    r"|destination|input|output|routing|idempotency|dedup|dedupe|concurrency|lock|schedule|job"
    r"|report|template|translation|issue|public) keys?\b"
    r"|^key (prefix|column|field|name|pattern)$|^(max|min|num) (keys|tokens)$"
    r"|\b(first|second|last|final|single|multi|one|two|per|must) pass$"
)

# Patterns for secrets in URLs, headers and command lines. Group "value" is the secret, and group
# "label" is the text that introduces it.
_FORMS = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        r"(?P<label>://[^\s:/?#]*:)(?!\d+[/?#])(?P<value>(?:(?!://)[^\s@])+(?:@[^\s@/?,]*)*)@",
        r"(?P<label>https?://)(?P<value>[^\s:/?#@]+):?@",
        r"(?P<label>hooks\.slack\.com/services/|discord\.com/api/webhooks/)(?P<value>[\w/-]+)",
        r"(?P<label>api\.telegram\.org/bot)(?P<value>[\w:-]+)",
        r"(?P<label>\bsshpass -p ?['\"]?)(?P<value>[^\s'\"]+)",
        r"(?P<label>[?&](?:sig|(?:x-amz-|x-goog-)?signature)=)(?P<value>[^\s&'\"]+)",
        r"(?P<label>\bBearer )(?P<value>[\w.~+/=-]{8,})",
        r"(?<!\S)(?P<label>(?:-u ?|--user[ =])['\"]?[^\s:]+:)(?P<value>[^\s'\"]+)",
    )
)
_MYSQL = re.compile(r"\b(mysql|mariadb)")
_MYSQL_PASSWORD = re.compile(r"(?<!\S)(?P<label>-p['\"]?)(?P<value>[^\s'\"]+)")
_NAMED = re.compile(
    r"""(?<![\w-])(?:
        [\w-]++=                        # name=value, --name=value
      | [\w-]++[ ]++=[ ]++              # name = value
      | (?i:password|passwd|pwd):[ ]++  # password: value
      | --[\w-]++[ ]++(?!-)             # --name value
      | [\w-]++["'][ ]*+:[ ]*+          # "name": "value"
      | (?i:authorization|cookie|\w++-[\w-]++):[ ]*+(?i:(?:basic|bearer|token)[ ])?  # HTTP header
    )""",
    re.VERBOSE,
)
_VALUE = re.compile(
    r""""((?:\\.|[^"\\])*+)"|'([^']*+)'|(\S+?)(?=[&;][\w -]{1,40}=|["';]?(?:\s|$))"""
)
_OPTION = re.compile(r"--?+(?!no-|skip-)[\w-]+")


class SecretSpan(NamedTuple):
    """The position of a secret in a string, and the text that introduces it."""

    start: int
    end: int
    label: str


@functools.lru_cache(maxsize=1024)
def is_secret_name(name: str) -> bool:
    """Return whether values under this name are secret.

    >>> [is_secret_name(name) for name in ("apiKey", "PGPASSWORD", "sort_key", "monkey")]
    [True, True, False, False]
    """
    words = _words(name)
    return (
        has_secret_word(name)
        or any(map(_OTHER_WORD.fullmatch, words))
        or words[-1:] == ["pass"]
        or words[-2:] == ["sentry", "dsn"]
    )


def has_secret_word(name: str) -> bool:
    """Return whether a whole, unabbreviated word such as "password" makes the name secret."""
    return any(map(_BASIC_WORD.fullmatch, _words(name)))


def find_in_text(text: str) -> list[SecretSpan]:
    """Return the secrets in a string. The spans may overlap."""
    forms = (*_FORMS, _MYSQL_PASSWORD) if _MYSQL.search(text) else _FORMS
    spans = [
        SecretSpan(*m.span("value"), m["label"]) for form in forms for m in form.finditer(text)
    ]
    return [*spans, *_named_values(text)]


def find_in_list(items: Sequence[Any]) -> Iterator[list[SecretSpan]]:
    """Yield the secrets in each item, reading the list as a command line."""
    before_previous, previous, is_mysql = "", "", False
    for item in items:
        text = item if isinstance(item, str) else ""
        spans = find_in_text(text)
        option, equals, _value = text.partition("=")
        if equals and _is_secret_option(option):
            spans.append(SecretSpan(len(option) + 1, len(text), f"{option}="))
        elif _is_secret_option(previous) and not text.startswith("--"):
            spans.append(SecretSpan(0, len(text), f"{previous} "))
        elif previous in ("-u", "--user") and ":" in text:
            start = text.index(":") + 1
            spans.append(SecretSpan(start, len(text), text[:start]))
        elif before_previous.endswith("sshpass") and previous == "-p":
            spans.append(SecretSpan(0, len(text), "-p "))
        elif is_mysql and text.startswith("-p"):
            spans.append(SecretSpan(2, len(text), "-p"))
        yield [span for span in spans if span.start < span.end]
        before_previous, previous = previous, text
        is_mysql = is_mysql or bool(_MYSQL.search(text))


def _words(name: str) -> list[str]:
    return _ORDINARY.sub("-", " ".join(_WORDS.findall(name)).lower()).split()


def _is_secret_option(text: str) -> bool:
    return bool(_OPTION.fullmatch(text)) and is_secret_name(text)


def _named_values(text: str) -> Iterator[SecretSpan]:
    position = 0
    while named := _NAMED.search(text, position):
        position = named.end()
        if named[0].startswith(("--no-", "--skip-")) or not is_secret_name(named[0]):
            continue
        if value := _VALUE.match(text, position):
            start, position = value.span(value.lastindex or 0)
            if start < position:
                yield SecretSpan(start, position, text[named.start() : start])
