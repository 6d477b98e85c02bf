"""The claim, start, finish and recovery of runs, on whichever database TEST_DATABASE names."""

import pytest

from tests.integration.lifecycle.lifecycle_cases import *  # noqa: F403

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]
