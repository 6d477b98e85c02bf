"""Test settings. TEST_DATABASE picks sqlite (default), postgresql, mariadb or mysql.

session_servers.py starts the servers and sets the variables that hold their URLs.
"""

import atexit
import os
import shutil
import tempfile
from pathlib import Path

import pymysql

from project.service_urls import cache_settings, database_settings
from project.settings import *  # noqa: F403

# Django requires a mysqlclient version; PyMySQL speaks the same protocol.
pymysql.version_info = (2, 2, 7, "final", 0)
pymysql.install_as_MySQLdb()

TEST_DATABASE = os.environ.get("TEST_DATABASE", "sqlite")
DATA_DIR = Path(os.environ.get("TEST_DATA_DIR") or tempfile.mkdtemp(prefix="distcron-test-"))
if "TEST_DATA_DIR" not in os.environ:
    atexit.register(shutil.rmtree, DATA_DIR, ignore_errors=True)

_url = "" if TEST_DATABASE == "sqlite" else os.environ[f"TEST_{TEST_DATABASE.upper()}_URL"]
DATABASES = {"default": database_settings(_url, DATA_DIR)}
if TEST_DATABASE == "sqlite":
    # Use a file, because each worker thread opens a separate connection.
    DATABASES["default"]["TEST"] = {"NAME": str(DATA_DIR / "test.sqlite3")}
if TEST_DATABASE == "mariadb":
    DATABASES["default"]["OPTIONS"] = {
        "charset": "utf8mb4",
        "isolation_level": "read committed",
    }
if TEST_DATABASE in ("mariadb", "mysql"):
    # PyMySQL would load the system's certificates for every connection.
    DATABASES["default"].setdefault("OPTIONS", {})["ssl_disabled"] = True
if os.environ.get("TEST_SEPARATE_DATABASE") == "1":
    DATABASES = {"default": database_settings("", DATA_DIR), "scheduler": DATABASES["default"]}
    DATABASES["default"]["TEST"] = {"NAME": str(DATA_DIR / "project.sqlite3")}
    DATABASE_ROUTERS = ["tests.separate_database.guide_router"]
CACHES = cache_settings(os.environ.get("TEST_REDIS_URL", "redis://127.0.0.1:6379/13"))
# Without this, Django warns about every email.
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
INSTALLED_APPS = [*INSTALLED_APPS, "tests"]  # noqa: F405
SECRET_KEY = "tests-only"
DISTCRON = {
    **DISTCRON,  # noqa: F405
    # Keep the demo's code-defined schedule out of the test databases.
    "SYNC_ON_MIGRATE": False,
    "CREATE_DEFAULT_GROUPS": True,
    # Parallel test processes share a Redis, but not their databases.
    "NAMESPACE": f"test-{os.environ.get('PYTEST_XDIST_WORKER', 'alone')}",
}
STATIC_ROOT = DATA_DIR
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.InMemoryStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
}
if os.environ.get("TEST_USE_TZ") == "0":
    USE_TZ = False
    TIME_ZONE = "America/New_York"
