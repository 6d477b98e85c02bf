"""The idempotency keys of API requests."""

from django.db import models

from distcron_app.clock import utc_now
from distcron_app.database.instants import InstantField
from distcron_app.models.base import PrimaryModel


class IdempotencyKey(PrimaryModel):
    """Hashes of a successful request's key and body. Like audit entries, they are never pruned."""

    key = models.CharField(max_length=64, unique=True)
    body_digest = models.CharField(max_length=64)
    created_at = InstantField(default=utc_now)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.key
