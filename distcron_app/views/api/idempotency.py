"""Support for the Idempotency-Key header, with which a client can safely retry a write.

Actions such as "run now" already find their earlier result through the key in their audit entry.
This module also checks that a retry has the same body, apart from ``reason``, and recognizes
repeated requests that create, update or delete.
"""

import hmac
import json
import uuid
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from django.http import HttpRequest
from django.utils.translation import gettext as _

from distcron_app.models import AuditEntry, IdempotencyKey
from distcron_app.views.api.responses import ApiError

MIN_LENGTH, MAX_LENGTH = 8, 64
# _first_reasons() searches the audit log for the reason that was sent with a key's first request.
# It reads the entries written within this time after that request, up to this number.
_AUDIT_WINDOW = timedelta(minutes=5)
_MAX_AUDIT_ENTRIES = 100


def request_key(request: HttpRequest) -> str | None:
    """Return a hash of the Idempotency-Key header and the user's id, or None if no header."""
    text = request.headers.get("Idempotency-Key")
    if text is None:
        return None
    if not MIN_LENGTH <= len(text) <= MAX_LENGTH:
        message = _("Idempotency-Key must have %(low)d to %(high)d characters, got %(length)d.")
        params = {"length": len(text), "low": MIN_LENGTH, "high": MAX_LENGTH}
        raise ApiError("invalid_idempotency_key", message % params)
    # Do not change this formula: existing audit entries store keys that were computed with it.
    return uuid.uuid5(uuid.NAMESPACE_OID, f"{request.user.pk}:{text}").hex


def register(request: HttpRequest, body: Mapping[str, Any]) -> bool:
    """Store the request's Idempotency-Key. Return whether the request has succeeded before.

    Call this in the transaction that makes the change: a failure then frees the key, and a
    concurrent duplicate waits for the outcome. Raise ApiError if the key was used with a different
    body.
    """
    key, route = request_key(request), request.resolver_match
    if key is None or route is None:
        return False
    # Identify the endpoint by its route instead of its path, because the API can be mounted under
    # several prefixes.
    scope = [request.method, route.url_name, route.kwargs]
    # A retry may differ from the first request in its ``reason``, so the bodies are compared
    # without it.
    bare = {name: value for name, value in body.items() if name != "reason"}
    stored, is_new = IdempotencyKey.objects.get_or_create(
        key=_digest(key, scope), defaults={"body_digest": _digest(key, bare)}
    )
    if stored.body_digest == _digest(key, bare):
        return not is_new
    # Keys never expire, and those stored before 0.10.0 have a digest of the whole body. Most also
    # have a second row with the digest without the reason.
    second_row = IdempotencyKey.objects.filter(
        key=_digest(key, [*scope, "without reason"]), body_digest=_digest(key, bare)
    )
    if second_row.exists() or any(
        stored.body_digest == _digest(key, bare | {"reason": reason})
        for reason in (body.get("reason"), *_first_reasons(request, stored))
    ):
        return True
    message = _("This Idempotency-Key was used with a different body. Send a new key.")
    raise ApiError("idempotency_key_reused", message)


def _first_reasons(request: HttpRequest, stored: IdempotencyKey) -> list[str | None]:
    """Return the values that ``reason`` may have had in the first request with this key.

    This is for stored data: a key from 0.1.0 has only a digest of the whole body. To accept a retry
    that differs only in its reason, the caller tries each value against that digest. The values
    come from the user's audit entries written just after the key was stored.
    """
    entries = AuditEntry.objects.filter(
        user=request.user.pk,
        via=AuditEntry.Via.API,
        at__range=(stored.created_at, stored.created_at + _AUDIT_WINDOW),
    )
    return [None, "", *entries.order_by("at").values_list("reason", flat=True)[:_MAX_AUDIT_ENTRIES]]


def _digest(key: str, value: Any) -> str:
    text = json.dumps(value, sort_keys=True, default=str)
    return hmac.new(key.encode(), text.encode(), "sha256").hexdigest()
