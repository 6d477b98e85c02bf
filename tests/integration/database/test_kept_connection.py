"""The connection that the notifier keeps open."""

import asyncio

import pytest
from django.db import connection

from distcron_app.database.persistent_connection import KeptConnection


@pytest.mark.every_database
@pytest.mark.django_db(transaction=True)
def test_garbage_collection_may_close_it_inside_an_event_loop():
    kept = KeptConnection()
    with kept.borrowed():
        connection.ensure_connection()
        driver, driver_error = connection.connection, connection.Database.Error

    async def collect():
        kept.close()

    asyncio.run(collect())
    with pytest.raises(driver_error):
        driver.cursor().execute("SELECT 1")
