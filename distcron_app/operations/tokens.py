"""Create, revoke and authenticate API tokens."""

import hashlib
import secrets
from datetime import datetime, timedelta
from typing import Any, Unpack

from django.db.models import Q
from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractBaseUser

from distcron_app.clock import utc_now
from distcron_app.database.connection import atomic
from distcron_app.database.tenants import has_tenant_permissions, refuse_tenant_user
from distcron_app.lifecycle import audit
from distcron_app.models import ApiToken
from distcron_app.models.users import with_users
from distcron_app.operations.actor import Authorship, Request, identify
from distcron_app.queries.scheduling.related_rows import Protected, protecting_objects, protections

_PREFIX = "dct_"  # lets secret scanners recognize a token
_HINT_LENGTH = 8
# last_used_at is updated at most this often, to avoid a write on every request.
_LAST_USED_RESOLUTION = timedelta(minutes=1)


def create_token(
    owner: AbstractBaseUser,
    name: str,
    *,
    expires_at: datetime | None = None,
    **by: Unpack[Request],
) -> tuple[ApiToken, str]:
    """Create a token with the permissions of ``owner``. Return it and its secret.

    Only a hash is stored, so the secret cannot be shown later. ``expires_at`` is aware, or None for
    no expiry. Raise ValueError for an invalid name or an expiry in the past, PermissionDenied
    for a tenant's user, and IntegrityError for a repeated idempotency key.
    """
    refuse_tenant_user()
    length = ApiToken._meta.get_field("name").max_length
    if not name.strip():
        raise ValueError(_("Enter a name, such as that of the program that uses the token."))
    if length is not None and len(name.strip()) > length:
        raise ValueError(_("The name is longer than %d characters.") % length)
    if expires_at is not None and expires_at <= utc_now():
        message = _("%s is in the past. Enter a time in the future.")
        raise ValueError(message % expires_at.isoformat(" ", "seconds"))
    text = _PREFIX + secrets.token_urlsafe(32)
    with atomic():
        token = ApiToken.objects.create(
            user_id=owner.pk,
            name=name.strip(),
            digest=_digest(text),
            hint=text[:_HINT_LENGTH],
            expires_at=expires_at,
        )
        key = by.get("idempotency_key")
        identify(**by).record("add", token, after=_audit_values(token), idempotency_key=key)
    return token, text


def revoke_token(token: ApiToken, **by: Unpack[Authorship]) -> bool:
    """Delete a token, effective from the next request. Return False if it was already deleted.

    Raise ProtectedError if the project's rows protect it.
    """
    author = identify(**by)
    with atomic():
        for message in protections([token]).values():
            raise Protected(message, protecting_objects(token))
        if not ApiToken.objects.filter(pk=token.pk).delete()[0]:
            return False
        author.record("delete", token, before=_audit_values(token))
    return True


def authenticate_token(text: str) -> ApiToken | None:
    """Return the token, or None if it is unknown or expired, or its user inactive or deleted."""
    # Refuse all tokens in a tenant's schema, where the user ID would resolve to a tenant's user.
    if has_tenant_permissions():
        return None
    now = utc_now()
    # The lookup needs no constant-time comparison, because its timing depends only on the hash and
    # leaks nothing about the secret.
    token = with_users(ApiToken.objects.all()).filter(digest=_digest(text)).first()
    if token is None or not hasattr(token, "user"):
        return None
    if token.is_over(now) or not token.user.is_active:
        return None
    if token.last_used_at is None or token.last_used_at <= now - _LAST_USED_RESOLUTION:
        is_stale = Q(last_used_at=None) | Q(last_used_at__lte=now - _LAST_USED_RESOLUTION)
        ApiToken.objects.filter(is_stale, pk=token.pk).update(last_used_at=now)
    return token


def _audit_values(token: ApiToken) -> dict[str, Any]:
    names = ("user", "name", "expires_at")
    return {name: audit.json_value(getattr(token, name, None)) for name in names}


def _digest(text: str) -> str:
    # A fast, unsalted hash is safe, because a token has 256 random bits and cannot be guessed.
    return hashlib.sha256(text.encode()).hexdigest()
