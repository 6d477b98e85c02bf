"""Locks on the Redis cache that a project already uses for pages and sessions."""

import pytest

JOBS = """
    from django.core.cache import cache
    from distcron_app import job
    from distcron_app.locks.levels import get_backend

    @job
    def use_cache():
        cache.set("basket", {1, 2})
        return [get_backend().name, len(get_backend().held()), sorted(cache.get("basket"))]
"""


@pytest.fixture(scope="module")
def host(make_module_host):
    return make_module_host(database="postgresql", jobs=JOBS)


@pytest.mark.parametrize(
    ("key", "backend"),
    [
        ("django-redis", "django_redis.cache.RedisCache"),
        ("builtin", "django.core.cache.backends.redis.RedisCache"),
    ],
)
def test_default_cache_holds_the_locks(host, redis, key, backend):
    host.add_settings(f"""
        CACHES = {{"default": {{"BACKEND": "{backend}", "LOCATION": "{redis.url_of(2)}"}}}}
        SESSION_ENGINE = "django.contrib.sessions.backends.cache"
        DISTCRON["REDIS_ALIAS"] = "default"
    """)
    host.create_schedules(**{key: "shop.use_cache"})
    node = host.start_node("--processes=8")

    (run,) = host.wait_for_runs(key)

    assert (run["state"], run["result"]) == ("succeeded", ["redis", 1, [1, 2]])
    assert "System check" not in node.output
    assert node.stop() == 0
