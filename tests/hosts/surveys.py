"""Checks of the whole app that run inside a host project, and a quorum for its settings."""

import ast
import json
from contextlib import ExitStack, contextmanager

from tests.services.redis import redis_server

SURVEY = """
    import importlib, pkgutil
    import distcron_app, distcron_app.urls
    from django.contrib import admin
    from django.contrib.auth.models import User
    from django.test import Client
    from distcron_app.models import Run, Schedule

    optional = ("distcron_app.contrib.",)  # these need their extras
    # The loop imports each package itself, and so raises the errors that the walk ignores.
    for module in pkgutil.walk_packages(distcron_app.__path__, "distcron_app.", onerror=str):
        if not module.name.startswith(optional):
            importlib.import_module(module.name)

    schedule = Schedule.objects.first()
    routes = [str(route.pattern) for route in distcron_app.urls.urlpatterns]
    paths = [f"/cron/{route}" for route in routes if route.count("/") == 1 and route[-1] == "/"]
    paths.remove("/cron/display/")  # POST only
    models = [model._meta for model in admin.site._registry]
    paths += [f"/admin/{model.app_label}/{model.model_name}/" for model in models]
    paths += ["/cron/", "/cron/live", schedule.get_absolute_url()]
    paths += [Run.objects.first().get_absolute_url()]
    paths += [f"/admin/distcron/schedule/{page}/" for page in ("add", f"{schedule.pk}/change")]

    client = Client()
    client.force_login(User.objects.create_superuser("surveyor"))
    print([path for path in paths if client.get(path, follow=True).status_code != 200])
"""


def broken_pages(host):
    """Import every module, then return the pages that fail. Needs a schedule with a run."""
    return ast.literal_eval(host.shell(SURVEY))


def doctor_codes(host):
    result = host.manage("schedulerctl", "doctor", "--json", check=False)
    assert "Traceback" not in result.stderr
    return {finding["code"] for finding in json.loads(result.stdout)["findings"]}


@contextmanager
def quorum_settings():
    """Start three Redis servers and yield the settings that make them a quorum."""
    with ExitStack() as stack:
        urls = [stack.enter_context(redis_server()).url for _ in range(3)]
        yield f"""
            CACHES = {{
                "default": {{"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}},
                "a": {{"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "{urls[0]}"}},
                "b": {{"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "{urls[1]}"}},
                "c": {{
                    "BACKEND": "django.core.cache.backends.redis.RedisCache",
                    "LOCATION": "{urls[2]}",
                }},
            }}
            # A new server votes after one TTL.
            DISTCRON.update(QUORUM_ALIASES=["a", "b", "c"], LOCK_TTL_SECONDS=4)
        """
