"""With TEST_SEPARATE_DATABASE=1, distcron is in TEST_DATABASE and the rest is in SQLite."""

import pytest

from tests.docs import example

GUIDE = "docs/how-to/separate-database.md"
ROUTER = example(GUIDE, "mysite/routers.py")


def guide_router():
    namespace = {}
    exec(ROUTER, namespace)
    return namespace["DistcronRouter"]()


def allow_both_databases(item):
    marker = item.get_closest_marker("django_db") or pytest.mark.django_db
    options = {**marker.kwargs, "databases": ["default", "scheduler"]}
    item.add_marker(pytest.mark.django_db(*marker.args, **options), append=False)
