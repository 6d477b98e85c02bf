"""The parts that every operation shares: the actor, input checks and idempotency."""

import hashlib
from collections.abc import Callable
from datetime import datetime
from typing import Any, NotRequired, TypedDict

from django.db import IntegrityError
from django.db.models import Model, QuerySet
from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractBaseUser

from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.database.tenants import refuse_tenant_user
from distcron_app.models import AuditEntry
from distcron_app.models.wakeups import wake_nodes_on_commit
lazy from distcron_app.lifecycle import audit

REASON_LENGTH = 500
# Rebuilds an operation's result from the ``after`` value of its audit entry.
type ResultReader[T] = Callable[[dict[str, Any]], T | None]


class InvalidInput(ValueError):
    """An option of an action is invalid. ``field`` is the name of the keyword argument."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(problem)
        self.field = field
        self.problem = problem


# Aliases, because the annotation of a field would complete its lazy import.
type _Via = audit.Via
type _User = AbstractBaseUser | None


class Authorship(TypedDict):
    """The keyword arguments of every operation: who performs it, where, and why."""

    actor: str
    via: _Via
    user: NotRequired[_User]
    reason: NotRequired[str]


class Request(Authorship):
    """The keyword arguments of an operation that can safely be repeated with the same key."""

    idempotency_key: NotRequired[str | None]


class Actor:
    """The user or process that performs an operation, with the reason given.

    Raise InvalidInput if the reason is too long for the audit log, and PermissionDenied for a
    tenant's user.
    """

    def __init__(
        self,
        name: str,
        user: AbstractBaseUser | None,
        via: audit.Via,
        reason: str,
        idempotency_key: str | None = None,
    ) -> None:
        if user is not None:
            refuse_tenant_user()
        self.name = name[:150]
        self.user = user
        self.via = via
        self.idempotency_key = idempotency_key
        self.reason = reason.strip()
        if len(self.reason) > REASON_LENGTH:
            message = _("The reason has %(length)s characters; the maximum is %(limit)s.")
            raise InvalidInput(
                "reason", message % {"length": len(self.reason), "limit": REASON_LENGTH}
            )

    def key(self, verb: str, pk: int = 0) -> str | None:
        """Return the idempotency key of the audit entry for one object of this request."""
        return audit_key(verb, pk, self.idempotency_key)

    def record(self, verb: str, target: Model | type[Model] | str, **details: Any) -> None:
        """Write an audit entry. ``details`` are passed to ``audit.draft()``."""
        audit.record_all([self.draft(verb, target, **details)])

    def draft(self, verb: str, target: Model | type[Model] | str, **details: Any) -> audit.Draft:
        """Return an unsaved audit entry by this actor, to pass to ``audit.record_all()``."""
        return audit.draft(
            actor=self.name,
            user=self.user,
            via=self.via,
            reason=self.reason,
            verb=verb,
            target=target,
            **details,
        )


def identify(
    *,
    actor: str,
    via: audit.Via,
    user: AbstractBaseUser | None = None,
    reason: str = "",
    idempotency_key: str | None = None,
    requires_reason: bool = False,
) -> Actor:
    """Return the actor of a ``Request``. Raise InvalidInput if a required reason is blank."""
    if requires_reason and not reason.strip():
        raise InvalidInput("reason", _("Enter a reason."))
    return Actor(actor, user, via, reason, idempotency_key)


def check_until(until: datetime | None) -> None:
    """Raise InvalidInput if the aware end time is in the past."""
    if until is not None and until <= database_now():
        message = _("%s is in the past. Enter a time in the future.")
        raise InvalidInput("until", message % until.isoformat(" ", "seconds"))


def audit_key(verb: str, pk: int, idempotency_key: str | None) -> str | None:
    """Derive the 64-character idempotency key for one of the objects in a request."""
    if not idempotency_key:
        return None
    return hashlib.sha256(f"{verb}:{pk}:{idempotency_key}".encode()).hexdigest()


def entries_with_key(key: str) -> QuerySet[AuditEntry]:
    return AuditEntry.objects.filter(idempotency_key=key)


def previous_result[T](key: str | None, read_result: ResultReader[T]) -> T | None:
    """Return the result of an earlier request with this key, or None if there was none."""
    entry = None if key is None else entries_with_key(key).first()
    return None if entry is None or entry.after is None else read_result(entry.after)


def idempotent[T](
    key: str | None,
    read_result: ResultReader[T],
    change: Callable[[], T],
    *conflicts: type[Exception],
) -> T:
    """Run ``change`` in a transaction, once per key, and wake the nodes on commit.

    If the idempotency key was used before, ``read_result`` rebuilds that result from its audit
    entry. If two requests with the same key race, the loser fails on the unique audit entry or with
    one of ``conflicts``, and returns the winner's result. Without a winner, the error is raised.
    """
    previous = previous_result(key, read_result)
    if previous is not None:
        return previous
    race_errors: tuple[type[Exception], ...] = (IntegrityError, *conflicts)
    try:
        with atomic():
            result = change()
            wake_nodes_on_commit()
    except race_errors:
        previous = previous_result(key, read_result)
        if previous is None:
            raise
        return previous
    return result
