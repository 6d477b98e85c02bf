"""Settings of the nodes that the system tests start; everything comes from the environment."""

import json
import os
from typing import Any

from project.service_urls import cache_settings
from project.settings import *  # noqa: F403

INSTALLED_APPS = [*INSTALLED_APPS, "tests.system.app"]  # noqa: F405
SECRET_KEY = "tests-only"
if os.environ.get("DATABASE_URL", "").startswith("mariadb"):
    import pymysql

    pymysql.version_info = (2, 2, 7, "final", 0)
    pymysql.install_as_MySQLdb()
USE_TZ = os.environ.get("DISTCRON_SYSTEM_USE_TZ", "1") == "1"
if os.environ.get("DISTCRON_SYSTEM_HEALTH_CHECKS") == "0":
    DATABASES["default"]["CONN_HEALTH_CHECKS"] = False  # noqa: F405
# Independent Redis instances of the level "quorum", as a list of URLs.
_QUORUM = {
    f"quorum-{number}": cache_settings(url)["distcron"]
    for number, url in enumerate(json.loads(os.environ.get("DISTCRON_SYSTEM_QUORUM", "[]")))
}
# JSON that overrides the caches from REDIS_URL.
_CACHES = json.loads(os.environ.get("DISTCRON_SYSTEM_CACHES", "{}"))
CACHES = {**CACHES, **_CACHES, **_QUORUM}  # noqa: F405
# Short enough to watch a node being declared dead. Other values are the defaults.
_FAST: dict[str, Any] = {
    "NODE_LEASE_SECONDS": 3.0,
    "HEARTBEAT_SECONDS": 0.75,
    "LOCK_TTL_SECONDS": 3.0,
    "PROCESSES": 4,
    "QUORUM_ALIASES": list(_QUORUM),
    "SYNC_ON_MIGRATE": False,
}
DISTCRON = {**_FAST, **json.loads(os.environ.get("DISTCRON_SYSTEM_CONFIG", "{}"))}
if "DISTCRON_SYSTEM_BROKER" in os.environ:
    # A project does this in its __init__.py.
    from tests.system import celery_app as celery_app
