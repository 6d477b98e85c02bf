"""The project as a site on one host: distcron has no Redis."""

import os

from benchmarks.host.settings import *  # noqa: F403

TIME_ZONE = "UTC"
DEFAULT_FROM_EMAIL = "site@example.com"
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.console.EmailBackend"}}
DISTCRON = {
    "MANAGEMENT_COMMANDS": ["stamp"],
    "NOTIFY": os.environ["DISTCRON_BENCH_NOTIFY"].split(),
    "SITE_URL": "https://example.com",
    "LOCK_DIRECTORY": os.environ["DISTCRON_BENCH_LOCKS"],
}
