"""Chains: schedules that trigger other schedules when a run ends."""

from collections.abc import Iterable
from typing import Any

from django.core.exceptions import ValidationError
from django.db import models
from django.utils.translation import gettext_lazy as _

from distcron_app.database.connection import atomic
from distcron_app.database.instants import InstantField
from distcron_app.errors import ChainCycle
from distcron_app.models.base import Choices, PrimaryModel, PrimaryQuerySet
from distcron_app.models.fields import LOOSE_KEY, HistoryKey
from distcron_app.models.runs import Run
from distcron_app.models.schedules import Schedule


class ChainGraph(PrimaryModel):
    """A row that is locked while links change, so that concurrent edits cannot form a cycle.

    That row has the id ``ONLY``. ``schedules.apply()`` uses rows with higher ids as its own locks.
    """

    ONLY = 1

    class Meta:
        verbose_name = _("chain graph")
        verbose_name_plural = _("chain graphs")

    def __str__(self) -> str:
        return str(self.pk)

    @classmethod
    def lock(cls) -> None:
        """Lock the graph until the end of the current transaction, which must be open."""
        cls.objects.select_for_update().get_or_create(pk=cls.ONLY)


class ChainLinkQuerySet(PrimaryQuerySet["ChainLink"]):
    """Finds links by the keys of their schedules."""

    def get_by_natural_key(self, key: str, event: str, follower_key: str) -> ChainLink:
        return self.get(schedule__key=key, event=event, follower__key=follower_key)


class ChainLink(PrimaryModel):
    """Queues a run of ``follower`` when a run of ``schedule`` ends with ``event``."""

    class Event(Choices):
        SUCCEEDED = "succeeded", _("succeeds")
        FAILED = "failed", _("fails or is lost")
        SKIPPED = "skipped", _("is skipped")

    # True if ``operations.link_plans`` checks this link for cycles, together with the other planned
    # changes. ``check_cycle()`` then does nothing.
    is_planned = False

    schedule = models.ForeignKey(
        Schedule,
        on_delete=models.CASCADE,
        db_index=False,  # the unique constraint's index begins with this column
        related_name="links",
        verbose_name=_("schedule"),
    )
    event = models.CharField(
        _("when a run"), max_length=10, choices=Event.pairs, default=Event.SUCCEEDED
    )
    follower = models.ForeignKey(
        Schedule,
        on_delete=models.CASCADE,
        related_name="followed",
        verbose_name=_("schedule to trigger"),
    )
    # True if ``after()`` in the follower's definition created the link. A sync removes only these
    # links.
    made_by_code = models.BooleanField(default=False, db_default=False, editable=False)

    objects = ChainLinkQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("chain link")
        verbose_name_plural = _("chain links")
        ordering = ["schedule", "event", "follower"]
        constraints = [
            models.UniqueConstraint(
                fields=["schedule", "event", "follower"], name="distcron_chainlink_once"
            ),
            models.CheckConstraint(
                name="distcron_chainlink_event",
                condition=models.Q(event__in=["succeeded", "failed", "skipped"]),
            ),
        ]

    def __str__(self) -> str:
        return f"{self.schedule.key} {self.event} → {self.follower.key}"

    def save(self, *args: Any, **options: Any) -> None:
        """Save the link under the graph lock. Raise ChainCycle if it would form a cycle."""
        with atomic(using=options.get("using")):
            ChainGraph.lock()
            self.check_cycle()
            super().save(*args, **options)

    def natural_key(self) -> tuple[str, str, str]:
        return self.schedule.key, self.event, self.follower.key

    def clean(self) -> None:
        """Reject a link that would form a cycle."""
        try:
            self.check_cycle()
        except ChainCycle as error:
            raise ValidationError({"follower": [str(error)]}) from error

    def check_cycle(self) -> None:
        """Raise ChainCycle if saving this link would form a cycle."""
        if self.is_planned or self.schedule_id is None or self.follower_id is None:
            return
        others = ChainLink.objects.exclude(pk=self.pk).order_by()
        path = find_path(
            others.values_list("schedule_id", "follower_id"), self.follower_id, self.schedule_id
        )
        if path:
            keys = dict(Schedule.objects.filter(pk__in=path).values_list("pk", "key"))
            raise ChainCycle([keys.get(pk, str(pk)) for pk in (self.schedule_id, *path)])


class ChainStart(PrimaryModel):
    """Links a chained run to its parent, with a snapshot of the parent's outcome.

    Either run may be pruned first. There is one row per parent attempt and follower, so a repeated
    report, a crash or a second node cannot trigger a follower twice. Only ``lifecycle`` writes this
    table. A manual run that repeats a chained run gets a copy of the row without ``schedule``,
    which keeps the copy out of the unique constraint and of lookups by schedule.
    """

    run = models.OneToOneField(
        Run,
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        primary_key=True,
        related_name="chain_start",
        verbose_name=_("run"),
    )
    parent = models.ForeignKey(
        Run, related_name="chain_starts", verbose_name=_("parent run"), **LOOSE_KEY
    )
    # The parent's attempt number. It is part of the unique constraint, because the parent ends a
    # second time after a manual retry.
    attempt = models.PositiveIntegerField(_("attempt"))
    schedule = HistoryKey(
        Schedule, null=True, related_name="+", verbose_name=_("schedule"), **LOOSE_KEY
    )
    parent_key = models.CharField(_("key"), max_length=100)
    state = models.CharField(_("state"), max_length=10, choices=Run.State.pairs)
    reason = models.CharField(_("reason"), max_length=20, choices=Run.Reason.pairs, blank=True)
    scheduled_at = InstantField(_("scheduled"))
    result = models.JSONField(_("result"), null=True, blank=True)
    # The parent's return value and its secrets, from ``exact_text()``. It has no masks, so only the
    # follower reads it. It is NULL if the value could not be kept, or an earlier release stored it.
    exact_result = models.TextField(null=True, blank=True, editable=False)  # noqa: DJ001
    # The number of links from the start of the chain.
    depth = models.PositiveSmallIntegerField(_("depth"))

    class Meta:
        verbose_name = _("chain start")
        verbose_name_plural = _("chain starts")
        indexes = [
            # Used by the query that explains why a schedule ran at a given time.
            models.Index(fields=["schedule", "scheduled_at"], name="distcron_chainstart_at")
        ]
        constraints = [
            models.UniqueConstraint(
                fields=["parent", "attempt", "schedule"], name="distcron_chainstart_once"
            )
        ]

    def __str__(self) -> str:
        return f"{self.parent_key} #{self.parent_id} → #{self.run_id}"


def find_path[T](links: Iterable[tuple[T, T]], start: T, end: T) -> list[T]:
    """Return the shortest path from ``start`` to ``end``, inclusive, or [] if there is none.

    The path from a schedule to itself is that schedule alone.
    """
    followers: dict[T, list[T]] = {}
    for source, target in links:
        followers.setdefault(source, []).append(target)
    paths = {start: [start]}
    reached = [start]
    for current in reached:
        if current == end:
            return paths[current]
        for target in followers.get(current, ()):
            if target not in paths:
                paths[target] = [*paths[current], target]
                reached.append(target)
    return []
