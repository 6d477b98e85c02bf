"""API tokens, with which a client acts on behalf of a user, and requests' idempotency keys."""

from datetime import datetime

from django.conf import settings
from django.db import models

from distcron_app.clock import utc_now
from distcron_app.database.instants import InstantField
from distcron_app.models.base import PrimaryModel
from distcron_app.models.users import UserKey
from distcron_app.text.language import gettext_lazy as _


class ApiToken(PrimaryModel):
    """An API token. Only its hash is stored.

    It has its user's permissions until it expires. Revoking it deletes the row; the audit log keeps
    a record.
    """

    user = UserKey(
        settings.AUTH_USER_MODEL, on_delete=models.CASCADE, related_name="+", verbose_name=_("user")
    )
    name = models.CharField(
        _("name"), max_length=100, help_text=_("Identifies the client that uses this token.")
    )
    digest = models.CharField(max_length=64, unique=True, editable=False)
    # The first characters of the token, for display.
    hint = models.CharField(_("token"), max_length=12, editable=False)
    created_at = InstantField(_("created"), default=utc_now, editable=False)
    expires_at = InstantField(_("expires"), null=True, blank=True)
    last_used_at = InstantField(_("last used"), null=True, blank=True, editable=False)

    class Meta:
        verbose_name = _("API token")
        verbose_name_plural = _("API tokens")
        ordering = ["-id"]
        default_permissions = ("add", "view", "delete")

    def __str__(self) -> str:
        return f"{self.name} ({self.hint}…)"

    def is_over(self, now: datetime) -> bool:
        """Return whether the token has expired at ``now``."""
        return self.expires_at is not None and self.expires_at <= now


class IdempotencyKey(PrimaryModel):
    """Hashes of a successful request's key and body. Like audit entries, they are never pruned."""

    key = models.CharField(max_length=64, unique=True)
    body_digest = models.CharField(max_length=64)
    created_at = InstantField(default=utc_now)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.key
