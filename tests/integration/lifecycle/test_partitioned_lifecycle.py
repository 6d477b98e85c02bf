"""The lifecycle and pruning tests, repeated on a partitioned runs table."""

import pytest

from distcron_app.checks.doctor.database import check_database
from tests.integration.lifecycle.lifecycle_cases import *  # noqa: F403
from tests.integration.lifecycle.pruning_cases import *  # noqa: F403
from tests.integration.partitioned import partitioned_runs  # noqa: F401

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.databases("postgresql"),
    pytest.mark.usefixtures("partitioned_runs"),
]


def test_the_doctor_finds_their_indexes() -> None:
    _facts, findings = check_database()
    assert [each.level for each in findings if each.code == "database.indexes"] == ["ok"]
