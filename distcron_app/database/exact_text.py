"""Compare text exactly, whatever the collation of its column."""

from __future__ import annotations

from typing import Any

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.sql.compiler import SQLCompiler


class ExactText(models.Func):
    """Wraps a text expression so that it compares exactly, as strings do in Python.

    The default collations of MySQL and MariaDB ignore case and accents.
    """

    arity = 1
    template = "%(expressions)s"
    output_field = models.TextField()

    def as_mysql(
        self, compiler: SQLCompiler, connection: BaseDatabaseWrapper, **options: Any
    ) -> Any:
        template = "HEX(CONVERT(%(expressions)s USING utf8mb4))"
        return super().as_sql(compiler, connection, template=template, **options)
