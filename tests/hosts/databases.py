"""A host project's database, addressed by URL and read without Django."""

import json
import sqlite3
import uuid
from contextlib import closing
from datetime import UTC, datetime
from urllib.parse import urlsplit

import psycopg
import pymysql

JSON_COLUMNS = {"arguments", "checkpoint", "details", "result"}


def create_database(server):
    """Create an empty database on a PostgreSQL, MariaDB or MySQL server and return its URL."""
    name = f"host_{uuid.uuid4().hex[:12]}"
    query(server.url, f"CREATE DATABASE {name}")
    return urlsplit(server.url)._replace(path=f"/{name}").geturl()


def database_url(request, kind):
    """Return a new database on the server fixture of this name, None for SQLite, or a given URL."""
    if kind in ("postgresql", "mariadb", "mysql"):
        return create_database(request.getfixturevalue(kind))
    return None if kind == "sqlite" else kind


def database_settings(url):
    """Return the ``DATABASES`` entry for ``url``."""
    parts = urlsplit(url)
    if parts.scheme == "sqlite":
        return {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": parts.path,
            "OPTIONS": {
                "transaction_mode": "IMMEDIATE",
                "timeout": 20,
                "init_command": "PRAGMA journal_mode=WAL;",
            },
        }
    backend = "postgresql" if parts.scheme == "postgres" else "mysql"
    return {
        "ENGINE": f"django.db.backends.{backend}",
        "NAME": parts.path[1:],
        "USER": parts.username,
        "HOST": parts.hostname,
        "PORT": parts.port,
        "OPTIONS": {},
    }


def query(url, sql, params=()):
    """Run one statement with ``%s`` placeholders and return its rows as dictionaries."""
    parts = urlsplit(url)
    if parts.scheme == "sqlite":
        connection = sqlite3.connect(parts.path, timeout=30, isolation_level=None)
        sql = sql.replace("%s", "?")
    elif parts.scheme == "postgres":
        connection = psycopg.connect(url, autocommit=True)
    else:
        connection = pymysql.connect(
            host=parts.hostname,
            port=parts.port,
            user=parts.username,
            database=parts.path[1:],
            autocommit=True,
        )
    with closing(connection), closing(connection.cursor()) as cursor:
        cursor.execute(sql, params)
        if not cursor.description:
            return []
        names = [column[0] for column in cursor.description]
        rows = [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]
    if parts.scheme == "postgres":
        return rows
    return [{name: _decode(name, value) for name, value in row.items()} for row in rows]


def _decode(name, value):
    if isinstance(value, str) and name in JSON_COLUMNS:
        return json.loads(value)
    if isinstance(value, str) and name.endswith("_at"):
        value = datetime.fromisoformat(value)
    return value.replace(tzinfo=UTC) if isinstance(value, datetime) else value
