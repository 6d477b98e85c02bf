"""The loop's database connection is persistent and is prepared in advance."""

import pytest
from django.db import close_old_connections, connection
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.management.node import assembly
from distcron_app.models import Run
from tests.factories import make_node


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("seconds", [0, 5, None])
def test_it_is_kept_even_if_django_would_close_it_after_a_request(
    monkeypatch: pytest.MonkeyPatch, seconds: int | None
) -> None:
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", seconds)
    assembly._use_persistent_connections()
    connection.close()
    connection.ensure_connection()
    assert connection.close_at is None
    before = connection.connection
    close_old_connections()
    assert connection.connection is before


@pytest.mark.tier("ci")
def test_a_pool_decides_for_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"pool": True})
    assembly._use_persistent_connections()
    assert connection.settings_dict["CONN_MAX_AGE"] == 0


@pytest.mark.databases("postgresql")
@pytest.mark.django_db(transaction=True)
def test_each_connection_is_prepared_once_and_nothing_changes() -> None:
    node = make_node()

    def queries() -> int:
        with CaptureQueriesContext(connection) as found:
            lifecycle.prepare_connection(node.pk)
        return len(found)

    for _connection in range(2):
        connection.close()
        connection.ensure_connection()
        assert queries() > 0
        assert queries() == 0
    assert not Run.objects.exists()
