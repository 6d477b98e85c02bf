"""Row locks that serialize the claims of a scope: schedules with the same concurrency key."""

import hashlib

from django.db import models

from distcron_app.models.base import PrimaryModel

# Scopes are hashed onto a fixed set of rows, so no row is created or deleted per scope. A collision
# only makes one transaction wait for another.
SCOPE_BUCKETS = 256


class ScopeLock(PrimaryModel):
    """A row that is locked to claim runs whose concurrency key hashes to its ``bucket``."""

    bucket = models.PositiveSmallIntegerField(primary_key=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.bucket)


def scope_bucket(concurrency_key: str) -> int:
    """Return the ScopeLock bucket for a concurrency key whose arguments are filled in."""
    digest = hashlib.sha256(concurrency_key.encode()).digest()
    return int.from_bytes(digest[:4], "big") % SCOPE_BUCKETS
