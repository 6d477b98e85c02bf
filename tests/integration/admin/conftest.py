"""Fixtures shared by the admin tests."""

import pytest
from django.test import Client

from tests.factories import make_user


@pytest.fixture
def admin() -> Client:
    """A client that is signed in as the superuser siti."""
    client = Client()
    client.force_login(make_user(username="siti", is_superuser=True))
    return client
