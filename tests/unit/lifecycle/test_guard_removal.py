"""The guards that system tests remove are part of the claim statements."""

import pytest

from distcron_app.lifecycle.claims import claim_postgres
from tests.system.app.guard_removal import GUARDS


@pytest.mark.parametrize(
    ("statement", "fragment"), [pair for pairs in GUARDS.values() for pair in pairs]
)
def test_statement_contains_its_guard_once(statement: str, fragment: str) -> None:
    assert getattr(claim_postgres, statement).count(getattr(claim_postgres, fragment)) == 1
