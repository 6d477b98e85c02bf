"""Fixtures shared by the scenario tests."""

import pytest

from tests.receivers import webhook_server


@pytest.fixture(scope="module")
def webhook():
    with webhook_server() as server:
        yield server
