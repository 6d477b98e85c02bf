import pytest
from django.db import connections

from distcron_app.database.connection import connection_pool_sizes


@pytest.mark.parametrize(
    ("pool", "sizes"),
    [
        (True, {}),
        ({"min_size": 2}, {}),
        ({"max_size": 2}, {2: "default"}),
        (frozendict(max_size=2), {2: "default"}),
    ],
)
def test_the_size_of_a_pool_is_read_from_any_mapping(monkeypatch, pool, sizes):
    monkeypatch.setitem(connections.settings["default"], "OPTIONS", {"pool": pool})
    assert connection_pool_sizes() == sizes
