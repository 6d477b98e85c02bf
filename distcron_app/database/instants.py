"""A UTC datetime field, the database clock, and portable time expressions.

With USE_TZ=False, Django stores naive local time, which is ambiguous when DST ends. Due and expiry
checks compare these fields with ``DatabaseNow`` in SQL.
"""

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, ClassVar
from zoneinfo import ZoneInfo

from django.db import connections, models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.sql.compiler import SQLCompiler
from django.utils import timezone

from distcron_app.database.connection import db_alias
from distcron_app.database.serialization import calling_serializer

if TYPE_CHECKING:
    _DateTimeField = models.DateTimeField[Any, Any]
else:
    _DateTimeField = models.DateTimeField

_SQLITE_FORMAT = "%%Y-%%m-%%d %%H:%%M:%%f000"


class InstantField(_DateTimeField):
    """A datetime field that is aware and stored in UTC regardless of USE_TZ.

    Naive values raise ValueError, except in ``clean()``, which assumes the current time zone.
    """

    def get_prep_value(self, value: Any) -> datetime | None:
        value = self.to_python(value)
        if value is None:
            return None
        if timezone.is_naive(value):
            raise ValueError(f"{self.name}: got the naive instant {value}. Pass an aware datetime.")
        return value.astimezone(UTC)  # type: ignore[no-any-return]

    def get_db_prep_value(
        self, value: Any, connection: BaseDatabaseWrapper, prepared: bool = False
    ) -> Any:
        if not prepared:
            value = self.get_prep_value(value)
        if not isinstance(value, datetime) or connection.vendor == "postgresql":
            return value
        naive = value.astimezone(UTC).replace(tzinfo=None)
        return naive.isoformat(sep=" ", timespec="microseconds")

    def from_db_value(
        self, value: datetime | None, expression: Any, connection: BaseDatabaseWrapper
    ) -> datetime | None:
        if value is None:
            return None
        if connection.vendor != "postgresql":
            return value.replace(tzinfo=UTC)
        if timezone.is_naive(value):
            # With USE_TZ=False, PostgreSQL returns the session's local time, with fold set.
            value = value.replace(tzinfo=ZoneInfo(connection.timezone_name))
        return value.astimezone(UTC)

    def value_from_object(self, obj: models.Model) -> Any:
        value = super().value_from_object(obj)
        # Give serializers the full precision as text. Django's JSON encoder keeps only
        # milliseconds, and a truncated time would be a different scheduled time when it is loaded.
        if isinstance(value, datetime) and value.microsecond % 1000 and calling_serializer():
            return value.isoformat()
        return value

    def clean(self, value: Any, model_instance: models.Model | None) -> Any:
        value = self.to_python(value)
        if value is not None and timezone.is_naive(value):
            value = timezone.make_aware(value)
        return super().clean(value, model_instance)


class DatabaseNow(models.Expression):
    """The database's clock at the start of the statement, plus ``offset``."""

    def __init__(self, offset: timedelta = timedelta()) -> None:
        super().__init__(output_field=InstantField())
        self.offset = offset

    def as_sql(
        self, compiler: SQLCompiler, connection: BaseDatabaseWrapper
    ) -> tuple[str, tuple[Any, ...]]:
        seconds = self.offset.total_seconds()
        if connection.vendor == "postgresql" and not seconds:
            return "STATEMENT_TIMESTAMP()", ()
        if connection.vendor == "postgresql":
            return "(STATEMENT_TIMESTAMP() + make_interval(secs => %s))", (seconds,)
        if connection.vendor == "mysql":
            return "(UTC_TIMESTAMP(6) + INTERVAL %s MICROSECOND)", (round(seconds * 1_000_000),)
        return f"STRFTIME('{_SQLITE_FORMAT}', 'now', %s)", (f"{seconds:+.3f} seconds",)


class PortableFunc(models.Func):
    """A function that has a template for each database vendor."""

    templates: ClassVar[dict[str, str]]

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **options: Any) -> Any:
        template = self.templates[connection.vendor]
        sql, params = super().as_sql(compiler, connection, template=template, **options)
        return sql, tuple(params) * template.count("%(expressions)s")


class Microseconds(PortableFunc):
    """Converts a datetime to microseconds since the epoch, which are much faster to fetch."""

    output_field = models.BigIntegerField()
    templates = {
        # DATE_PART returns a float, which is exact to the microsecond until 2106, and to the second
        # after that.
        "postgresql": "(DATE_PART('epoch', %(expressions)s) * 1000000)::bigint",
        "mysql": "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', %(expressions)s)",
        # STRFTIME rounds to milliseconds, so the fraction is taken from the text.
        "sqlite": (
            "(STRFTIME('%%%%s', SUBSTR(%(expressions)s, 1, 19)) * 1000000"
            " + SUBSTR(%(expressions)s || '000000', 21, 6))"
        ),
    }


class UtcDay(PortableFunc):
    """The UTC date of a datetime, regardless of the session's time zone."""

    output_field = models.DateField()
    templates = {
        "postgresql": "(%(expressions)s AT TIME ZONE 'UTC')::date",
        "mysql": "DATE(%(expressions)s)",
        "sqlite": "DATE(%(expressions)s)",
    }


class PeriodNumber(PortableFunc):
    """The number of whole periods of ``seconds`` between the epoch and a datetime."""

    output_field = models.BigIntegerField()
    templates = {
        "postgresql": "FLOOR(EXTRACT(EPOCH FROM %(expressions)s) / %(seconds)s)::bigint",
        "mysql": "(TIMESTAMPDIFF(SECOND, '1970-01-01', %(expressions)s) DIV %(seconds)s)",
        "sqlite": "(CAST(STRFTIME('%%%%s', %(expressions)s) AS INTEGER) / %(seconds)s)",
    }

    def __init__(self, column: str, *, seconds: int, **options: Any) -> None:
        super().__init__(column, seconds=int(seconds), **options)


class SecondsBetween(PortableFunc):
    """The seconds from the first datetime to the second, or NULL if either is NULL."""

    arity = 2
    output_field = models.FloatField()
    templates = {
        "postgresql": "EXTRACT(EPOCH FROM -(%(expressions)s))::float8",
        "mysql": "(TIMESTAMPDIFF(MICROSECOND, %(expressions)s) / 1e6)",
        # SQLite stores datetimes as text. Django's function returns microseconds.
        "sqlite": "(-django_timestamp_diff(%(expressions)s) / 1000000.0)",
    }

    def as_postgresql(self, compiler: Any, connection: Any, **options: Any) -> Any:
        return self.as_sql(compiler, connection, arg_joiner=" - ", **options)


NOW_SQL = {
    "postgresql": "SELECT EXTRACT(EPOCH FROM clock_timestamp())::float8",
    "mysql": "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1000000",
    # Use the same format as DatabaseNow. A Julian day number would be rounded differently.
    "sqlite": "SELECT STRFTIME('%Y-%m-%d %H:%M:%f', 'now')",
}


def database_now(using: str | None = None) -> datetime:
    """Return the database's clock, aware UTC. One round trip."""
    connection = connections[using or db_alias()]
    with connection.cursor() as cursor:
        cursor.execute(NOW_SQL[connection.vendor])
        (now,) = cursor.fetchone()
    return decode_now(now)


def decode_now(now: Any) -> datetime:
    """Return the result of ``NOW_SQL`` as aware UTC."""
    if isinstance(now, str):
        return datetime.fromisoformat(now).replace(tzinfo=UTC)
    return datetime.fromtimestamp(float(now), UTC)
