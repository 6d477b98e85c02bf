"""Query plans on every supported database."""

from typing import Any

from django.db import connection


def plan_of(queryset: Any) -> str:
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            cursor.execute("SET LOCAL enable_seqscan = off")
        if connection.vendor != "mysql":
            cursor.execute("ANALYZE distcron_run")
        elif not connection.mysql_is_mariadb:
            # Lists the usable indexes, like MariaDB. On small tables the choice is arbitrary.
            cursor.execute("SET explain_format = TRADITIONAL")
            return str(queryset.explain(format="text"))
    return str(queryset.explain())
