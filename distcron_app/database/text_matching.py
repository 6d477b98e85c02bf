"""Compare and search text in the same way on every database, whatever its collation."""

import functools
import operator
import re
from typing import Any

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Q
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


def contains(text: str, *columns: str) -> Q:
    """Return the condition that one of the columns contains ``text``, in any case."""
    lookup = "icontains"
    if any(not char.isascii() and char.lower() != char.upper() for char in text):
        # Use a regular expression that lists each letter's cases. SQLite, and PostgreSQL in the C
        # locale, ignore the case of ASCII letters only.
        cases = (sorted({char, char.lower(), char.upper()}) for char in text)
        lookup, text = "iregex", "".join(f"(?:{'|'.join(map(re.escape, case))})" for case in cases)
    return functools.reduce(operator.or_, (Q((f"{column}__{lookup}", text)) for column in columns))
