"""Render and validate concurrency key templates such as ``invoices-{customer}``.

Runs with the same rendered key share an overlap limit. Rendering never fails: a placeholder without
a value is left as it is, so the affected runs share one key.
"""

import functools
import hashlib
import json
import string
from collections.abc import Mapping
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.conversion import to_json
from distcron_app.jobs.secrets.masking import MASK, SHORTEST_MASKED_VALUE
from distcron_app.jobs.secrets.secret_patterns import has_secret_word
from distcron_app.jobs.task_calls import CALL, conceals_calls

MAX_KEY_LENGTH = 200
_HASH_LENGTH = 32
# (literal text, argument name or None) pairs.
type _Parts = tuple[tuple[str, str | None], ...]


def render_key(template: str, job: str, arguments: Mapping[str, Any]) -> str:
    """Fill in the template from the arguments and the job's defaults.

    Lists and objects are rendered as hashes. A key longer than ``MAX_KEY_LENGTH`` is truncated and
    ends with a hash of the full key.
    """
    try:
        parts = _parts(template)
    except ValueError:
        parts = ((template, None),)
    if all(name is None for _literal, name in parts):
        return _truncate("".join(literal for literal, _name in parts))
    defaults = _defaults(job)
    return _truncate(
        "".join(literal + _render_argument(name, arguments, defaults) for literal, name in parts)
    )


def masked_key(key: str, job: str, arguments: Any) -> str:
    """Return a rendered key for display, without the secrets of the arguments or their hashes.

    Hashes are hidden because they would let a reader test guesses. This works on the key alone,
    because a run does not keep its template.
    """
    if not key or not isinstance(arguments, Mapping):
        return key
    if CALL in arguments and conceals_calls():
        return MASK
    values = _defaults(job) | dict(arguments)
    shown = registry.masked_arguments(values, job)
    masks = {
        _render_argument(name, values, {}): shown[name] if isinstance(value, str) else MASK
        for name, value in values.items()
        if shown.get(name, value) != value and isinstance(value, str | int | float | list | dict)
    }
    if masks and len(key) == MAX_KEY_LENGTH and key[-_HASH_LENGTH - 1] == "…":
        return MASK
    for text in sorted(masks, key=len, reverse=True):
        if len(text) >= SHORTEST_MASKED_VALUE:
            key = key.replace(text, masks[text])
    return key


def key_problem(template: str, job: registry.Job, arguments: Mapping[str, Any]) -> str:
    """Return why the template is invalid for the job, or ""."""
    try:
        names = [name for _literal, name in _parts(template) if name is not None]
    except ValueError:
        return _(
            "Placeholders must be argument names, such as {customer}, without attributes, "
            "indexes or formats. Use {{ and }} for literal braces."
        )
    known = {param.name: param for param in job.parameters}
    extra = [name for name in arguments if name not in known] if job.accepts_extra else []

    def is_secret(name: str) -> bool:
        # A placeholder must not name a secret argument. Unless the job declares whether the name is
        # secret, use has_secret_word(), which matches fewer names than masking does. Templates that
        # are already stored, such as {cookie}, then stay valid.
        return job.declared_secrets.get(name, has_secret_word(name))

    allowed = [name for name in (*known, *extra) if not is_secret(name)]
    for name in names:
        if name in allowed:
            continue
        params = {"name": name, "allowed": ", ".join(allowed) or _("none")}
        if is_secret(name):
            message = _(
                "{%(name)s} is secret and would be visible in the key. Allowed: %(allowed)s."
            )
        else:
            message = _("{%(name)s} is not an argument of the job. Allowed: %(allowed)s.")
        return message % params
    return ""


@functools.lru_cache(maxsize=1024)
def _parts(template: str) -> _Parts:
    """Parse a template. Raise ValueError unless every placeholder is a plain name."""
    parts = tuple(field[:2] for field in string.Formatter().parse(template))
    # A format or conversion, even the empty one of "{customer:}", is missing from the rebuilt text.
    rebuilt = "".join(
        _escaped(literal) + ("" if name is None else f"{{{name}}}") for literal, name in parts
    )
    if rebuilt != template or not all(name is None or name.isidentifier() for _text, name in parts):
        raise ValueError(template)
    return parts


def _escaped(literal: str) -> str:
    return literal.replace("{", "{{").replace("}", "}}")


def _defaults(job: str) -> dict[str, Any]:
    try:
        entry = registry.get(job)
    except UnknownJob:
        return {}
    # Convert a default that is a UUID, time or timedelta to its JSON text only if the job has
    # convert=True. For other jobs, that would change the rendered key, which must match the keys
    # that are stored with their runs.
    return {
        param.name: to_json(param.default, field_values=entry.convert)
        for param in entry.parameters
        if not param.is_required
    }


def _render_argument(
    name: str | None, arguments: Mapping[str, Any], defaults: Mapping[str, Any]
) -> str:
    if name is None:
        return ""
    if name not in arguments and name not in defaults:
        return f"{{{name}}}"
    value = arguments[name] if name in arguments else defaults[name]
    if isinstance(value, str):
        return value
    text = json.dumps(value, sort_keys=True, ensure_ascii=False, default=str)
    return f"#{_hash(text)}" if isinstance(value, list | dict) else text


def _truncate(key: str) -> str:
    if len(key) <= MAX_KEY_LENGTH:
        return key
    return f"{key[: MAX_KEY_LENGTH - _HASH_LENGTH - 1]}…{_hash(key)}"


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:_HASH_LENGTH]
