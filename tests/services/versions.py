"""Checks that the tests run on the server versions that REQUIRE_VERSIONS names.

The variable holds names such as "postgresql-18 redis-8". Without it, any version is accepted.
"""

import os
from pathlib import Path

import psycopg
import redis

REQUIRED = "REQUIRE_VERSIONS"
# The file in which all processes of the session record the versions that they found.
RECORD = "TEST_VERSIONS_FILE"


class WrongVersion(Exception):
    """A server's version is not one of the required ones."""


def check_version(url: str, *, is_bundled: bool = False) -> None:
    """Record the version of the PostgreSQL, Redis or Valkey at ``url``, and refuse a wrong one.

    ``is_bundled`` exempts a server for which a test chose the bundled Valkey.
    """
    required = os.environ.get(REQUIRED, "").split()
    if not required:
        return
    version = _version_of(url)
    if not is_bundled and not any(f"{version}.".startswith(f"{each}.") for each in required):
        raise WrongVersion(f"{REQUIRED} is {' '.join(required)!r}, but a server is {version}.")
    with open(os.environ[RECORD], "a") as file:
        file.write(f"{version} (bundled)\n" if is_bundled else f"{version}\n")


def recorded_versions() -> list[str]:
    """Return the versions of the servers that the session has used."""
    path = Path(os.environ[RECORD])
    return sorted(set(path.read_text().splitlines())) if path.exists() else []


def _version_of(url: str) -> str:
    if url.startswith("postgres"):
        # The URL's own database need not exist yet.
        with psycopg.connect(url, dbname="postgres", connect_timeout=30) as connection:
            major, minor = divmod(connection.info.server_version, 10_000)
        return f"postgresql-{major}.{minor}"
    with redis.Redis.from_url(url, socket_timeout=30, protocol=2, decode_responses=True) as client:
        # INFO has the version too, but a test may have disabled that command.
        reply = client.execute_command("HELLO")
    facts = dict(zip(reply[::2], reply[1::2], strict=True))
    return f"{facts['server']}-{facts['version']}"
