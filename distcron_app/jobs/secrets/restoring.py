"""Restore the secrets that a user left masked, provided that they stay masked.

A secret is recognized by its name, by the text around it or by its job's declaration, and an edit
can change each of these.
"""

import contextlib
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.conversion import Parameter, ValueType, to_json
from distcron_app.jobs.secrets.masking import (
    MASK,
    Declared,
    find_secrets,
    masked_arguments,
    unmasked,
)


class ExposedSecret(ValueError):
    """A stored secret would no longer be masked."""

    def __init__(self, name: str) -> None:
        message = _(
            "The secret in %(name).60r would no longer be masked. Enter its value again, in place "
            "of %(mask)s, or remove it."
        )
        super().__init__(message % {"name": name, "mask": MASK})


def restore_secrets(
    typed: Any,
    stored: Any,
    *,
    declared_before: Declared,
    declared: Declared,
    parameters: Sequence[Parameter],
) -> Any:
    """Return the submitted arguments ``typed``, with the secrets of ``stored`` for their masks.

    ``declared_before`` holds the secret declarations of the stored job. ``declared`` and
    ``parameters`` are those of the job that will get the result. Raise ExposedSecret if a secret
    would no longer be masked. Arguments that cannot be stored are left for validation to reject.
    """
    if not isinstance(stored, Mapping) or json_problem(typed) or MASK not in str(typed):
        return typed
    restored = unmasked(typed, stored)
    if json_problem(restored):
        return restored
    # Build ``public``, the submitted arguments with the stored secrets still masked. It contains
    # only what the user is allowed to see. An argument that differs between ``restored`` and
    # ``public`` has received a secret, and must be checked.
    public = unmasked(typed, masked_arguments(stored, declared_before))
    types = {parameter.name: parameter.type for parameter in parameters}
    for name in restored:
        if restored[name] == public[name]:
            continue
        secrets = set(find_secrets(_alone(stored, name), declared_before))
        type_ = types.get(name, ValueType())
        if not _stays_masked(name, _alone(restored, name), public[name], secrets, type_, declared):
            raise ExposedSecret(name)
    return restored


def _alone(arguments: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return a dictionary with only the argument ``name``.

    For "args", include "command" too, because the command decides which of them are secret.
    """
    command = {"command": arguments.get("command")} if name == "args" else {}
    return command | {name: arguments[name]}


def _stays_masked(
    name: str,
    alone: dict[str, Any],
    public: Any,
    secrets: set[str],
    type_: ValueType,
    declared: Declared,
) -> bool:
    restored = alone[name]
    # 1. Pages must show only what the user could already see.
    shown = masked_arguments(alone, declared)
    if shown != masked_arguments(alone | {name: public}, declared):
        return False
    # 2. Each secret must still be found exactly, so that it is masked in output. Saving converts
    # the value, which can change the text around a secret: a Path drops the second slash of a URL.
    saved = restored
    if shown[name] != MASK:
        with contextlib.suppress(ValueError):  # validation reports an invalid value
            saved = to_json(type_.convert(restored))
    # Compare the number of occurrences with and without the secrets. A plain search would give a
    # different answer if the user's text contained a correct guess, and so reveal the secret.
    found = Counter(find_secrets(alone | {name: saved}, declared))
    found.subtract(find_secrets(alone | {name: public}, declared))
    with_secrets, without = (json.dumps(each, ensure_ascii=False) for each in (restored, public))
    return all(
        found[secret] > 0
        for secret in filter(None, secrets)
        if _count(secret, with_secrets) > _count(secret, without)
    )


def _count(secret: str, document: str) -> int:
    return document.count(json.dumps(secret, ensure_ascii=False)[1:-1])
