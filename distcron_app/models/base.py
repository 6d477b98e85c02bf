"""Base classes of the models and their choices.

Models read from the write database. A node that reads from a lagging replica concludes that its
runs were taken away, and a page does not find the run it has just created. An explicit ``using()``
is still respected.
"""

from collections.abc import Collection, Iterable
from typing import Any, ClassVar, Self

from django.conf import settings
from django.core.checks import CheckMessage
from django.db import models, router

from distcron_app.database.bulk import MAX_PARAMETERS


class Choices(models.TextChoices):
    """The base class of choices. Declare the field with ``choices=MyChoices.pairs``."""

    @classmethod
    def pairs(cls) -> list[tuple[str, Any]]:
        """Return the values and labels.

        A field that is given this callable needs no migration when its choices change.
        """
        return list(cls.choices)


class PrimaryQuerySet[M: models.Model](models.QuerySet[M]):
    """A queryset that reads from the database it would write to, and writes in batches."""

    _db: str | None
    _hints: dict[str, Any]

    @property
    def db(self) -> str:
        return self._db or router.db_for_write(self.model, **self._hints)

    def bulk_create(
        self, objs: Iterable[M], batch_size: int | None = None, *args: Any, **options: Any
    ) -> list[M]:
        """Insert rows in batches. By default, Django sends PostgreSQL a single statement."""
        size = _batch_size(batch_size, len(self.model._meta.concrete_fields))
        return super().bulk_create(objs, size, *args, **options)

    def bulk_update(
        self, objs: Iterable[M], fields: Iterable[str], batch_size: int | None = None
    ) -> int:
        """Update rows, in statements of a limited size."""
        names = list(fields)
        return super().bulk_update(objs, names, _batch_size(batch_size, 2 * len(names) + 1))


def _batch_size(requested: int | None, parameters_per_row: int) -> int:
    limit = MAX_PARAMETERS // parameters_per_row
    return limit if requested is None else min(requested, limit)


class PrimaryModel(models.Model):
    """The base of all models. A custom ``objects`` must be built on PrimaryQuerySet."""

    objects: ClassVar[Any] = PrimaryQuerySet.as_manager()

    class Meta:
        abstract = True
        # Django uses the base manager for related objects, deferred fields and refresh_from_db(),
        # which must read from the write database too.
        base_manager_name = "objects"

    @classmethod
    def from_db(
        cls, db: str | None, field_names: Collection[str], *args: Any, **options: Any
    ) -> Self:
        """Build an instance faster by passing the field names as a set.

        After ``only()``, Django searches the names once for every field of the model.
        """
        return super().from_db(db, frozenset(field_names), *args, **options)

    def clean_fields(self, exclude: Collection[str] | None = None) -> None:
        """Validate the fields, accepting a related object that is not on the replica yet.

        Django looks up foreign keys in the read database, so check the write database first.
        """
        skipped = set(exclude or ())
        for field in self._meta.concrete_fields if settings.DATABASE_ROUTERS else ():
            if isinstance(field, models.ForeignKey) and field.name not in skipped:
                related: Any = field.related_model
                if related._base_manager.filter(pk=getattr(self, field.attname)).exists():
                    skipped.add(field.name)
        super().clean_fields(skipped)

    @classmethod
    def check(cls, **kwargs: Any) -> list[CheckMessage]:
        """Run the model checks, without the warning about unsupported partial indexes (W037).

        MySQL creates them as full indexes, which is intended here.
        """
        return [message for message in super().check(**kwargs) if message.id != "models.W037"]
