"""django-celery-beat, which does not install with Django 6.1, beside a host project."""

import copy
import os

from tests.hosts.environments import Environment

BEAT = Environment(
    "beat",
    ("django-celery-beat>=2.9", "django-celery-results", "psycopg[binary]"),
    has_distcron=False,
)
SETTINGS = """
    from mysite.settings import *

    INSTALLED_APPS = [app for app in INSTALLED_APPS if app not in ("distcron_app", "django_q")]
    INSTALLED_APPS += ["django_celery_beat"]
    ROOT_URLCONF = __name__
    urlpatterns = []
"""


def previous_release(host, installer):
    """Return a ``Host`` for the same files and database, with django-celery-beat and no distcron.

    Its tables are created. ``host`` stops the processes of both.
    """
    assert host.run(host.python, "-c", "import django_celery_beat", check=False).returncode
    host.write("mysite/beat_settings.py", SETTINGS)
    release = copy.copy(host)
    release.python = installer.python(BEAT)
    release.env = host.env | {
        "PATH": f"{release.python.parent}{os.pathsep}{os.environ['PATH']}",
        "DJANGO_SETTINGS_MODULE": "mysite.beat_settings",
    }
    release.manage("migrate", "django_celery_beat")
    return release
