"""The settings that are kept after a schedule is deleted, to alert about its last runs."""

from collections import defaultdict
from collections.abc import Collection
from datetime import datetime
from typing import Any

from django.db import models

from distcron_app.conf import Environment
from distcron_app.database.bulk import batches, inline_ids
from distcron_app.database.connection import reserve_write
from distcron_app.database.instants import InstantField, database_now
from distcron_app.models.base import PrimaryModel, PrimaryQuerySet
from distcron_app.models.environments import runs_here

# These columns have the same names as on Schedule, so that one filter works on both models.
_COLUMNS = (
    *("id", "notify", "notify_on", "alert_after", "environments"),
    *("kind", "overlap", "max_queued"),
)
_DETAILS = ("key", "name", "job", "timezone", "owner", "runbook_url")


class DeletedScheduleQuerySet(PrimaryQuerySet["DeletedSchedule"]):
    """Records and filters deleted schedules."""

    def here(self, environment: Environment | None = None) -> DeletedScheduleQuerySet:
        """Return the deleted schedules that ran in this environment."""
        return self.filter(runs_here(environment))

    def record(self, schedules: models.QuerySet[Any]) -> None:
        """Copy the alert settings of schedules that this transaction is about to delete.

        Also set ``lost_parent`` on the manual schedules that follow them in a chain.
        """
        reserve_write(self.db)
        now = database_now(self.db)
        stored = models.QuerySet[Any](schedules.model, using=self.db).order_by()
        for ids in batches(sorted(set(schedules.order_by().values_list("pk", flat=True)))):
            rows = stored.filter(pk__in=inline_ids(ids))
            _mark_followers(stored, ids)
            silences = defaultdict[int, dict[str, str]](dict)
            for pk, fingerprint, until in rows.filter(silences__isnull=False).values_list(
                "pk", "silences__fingerprint", "silences__until"
            ):
                silences[pk][fingerprint] = until.isoformat()
            # Replace any earlier record, because a restore may have brought a deleted schedule
            # back.
            self.filter(pk__in=inline_ids(ids)).delete()
            self.bulk_create(
                (
                    DeletedSchedule(
                        details={name: row.pop(name) for name in _DETAILS},
                        silences=silences[row["id"]],
                        deleted_at=now,
                        **row,
                    )
                    for row in rows.values(*_COLUMNS, *_DETAILS, "created_at")
                ),
                ignore_conflicts=True,
            )


class DeletedSchedule(PrimaryModel):
    """The alert settings of a deleted schedule, kept until its last run has been reported."""

    id = models.BigIntegerField(primary_key=True)
    notify = models.CharField(max_length=500)
    notify_on = models.CharField(max_length=60)
    alert_after = models.PositiveSmallIntegerField(db_default=1)
    environments = models.CharField(max_length=200)
    kind = models.CharField(max_length=10)
    overlap = models.CharField(max_length=10)
    max_queued = models.PositiveSmallIntegerField()
    # The schedule's fields that alert messages show, such as its name and owner.
    details = models.JSONField()
    # Maps the fingerprint of each silenced error to the time at which its silence ends.
    silences = models.JSONField()
    created_at = InstantField()
    deleted_at = InstantField()

    objects = DeletedScheduleQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.details["key"])

    def has_silenced(self, fingerprint: str | None, at: datetime) -> bool:
        """Return whether alerts for the error with this fingerprint were silenced at ``at``."""
        until = self.silences.get(fingerprint)
        return until is not None and at < datetime.fromisoformat(until)


def _mark_followers(stored: models.QuerySet[Any], parent_ids: Collection[int]) -> None:
    """Set ``lost_parent`` on the manual schedules that follow one of these parents.

    Followers that have another parent are marked too, because a concurrent transaction may be
    deleting that parent.
    """
    followers = stored.filter(kind="manual", followed__schedule__in=inline_ids(parent_ids))
    keys = dict(followers.order_by("pk").values_list("pk", "followed__schedule__key"))
    marked = [stored.model(pk=pk, lost_parent=key) for pk, key in keys.items()]
    stored.bulk_update(marked, ["lost_parent"], batch_size=500)
