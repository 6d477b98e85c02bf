"""Settings of `make demo`: the project's, with a short lease so that a failover is quick."""

import os
import secrets
from pathlib import Path
from typing import Any

from project import settings as _project
from project.settings import *  # noqa: F403
from project.settings import DATA_DIR


def _stored_secret(path: Path) -> str:
    """Return the key stored in ``path``, generating it on first use."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(mode=0o600)
        path.write_text(secrets.token_urlsafe(50))
    return path.read_text()


SECRET_KEY = _stored_secret(DATA_DIR / "secret-key")
STATIC_ROOT = DATA_DIR / "static"
STATIC_ROOT.mkdir(parents=True, exist_ok=True)
# Serve static files without collectstatic.
WHITENOISE_USE_FINDERS = True
STORAGES = {
    **_project.STORAGES,
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
}

DISTCRON: dict[str, Any] = {  # type: ignore[no-redef]
    **_project.DISTCRON,
    "NAMESPACE": "distcron-demo",
    "LOCK_DIRECTORY": str(DATA_DIR / "locks"),
    "LOCK_TTL_SECONDS": 4.0,
    "NODE_LEASE_SECONDS": 4.0,
    "HEARTBEAT_SECONDS": 1.0,
    "DRAIN_SECONDS": 3.0,
    "PROCESSES": 6,
}

TASKS = {
    "default": {
        "BACKEND": "distcron_app.task_backend.Backend",
        "OPTIONS": {"MODULES": ["project.demo.receipts"]},
    }
}

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"], "level": os.environ.get("DEMO_LOG_LEVEL", "WARNING")},
}
