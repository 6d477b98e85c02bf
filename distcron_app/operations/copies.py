"""Confirm that a database which looks like a copy belongs to this environment."""

from __future__ import annotations

from typing import TYPE_CHECKING

from distcron_app.conf import current_environment
from distcron_app.db import atomic
from distcron_app.lifecycle import audit, copies
from distcron_app.models import Origin
from distcron_app.operations.actor import Actor

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def confirm_database(
    *, reason: str = "", actor: str, user: AbstractBaseUser | None = None, via: audit.Via
) -> bool:
    """Let this environment run the database's work. Return False if none was held.

    Runs missed during the hold follow their schedule's misfire policy.
    """
    author = Actor(actor, user, via, reason)
    with atomic():
        was_held = copies.confirm()
        author.record("confirm_database", Origin, after={"environment": current_environment().name})
    return was_held
