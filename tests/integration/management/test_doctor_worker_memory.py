"""``doctor`` reports a growing worker as advice."""

import pytest

from distcron_app.checks.doctor.runner import diagnose
from tests.factories import make_node

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("other", ["", "host clock is off"])
def test_only_the_other_parts_of_an_alert_fail_strict(other):
    make_node("a", alert="; ".join(filter(None, [other, "[worker_growing] grows; set it"])))
    found = [
        (each.code, each.text, each.is_advice)
        for each in diagnose()
        if each.code in ("nodes.alert", "nodes.worker_memory")
    ]
    growth = ("nodes.worker_memory", "grows; set it", True)
    assert found == ([("nodes.alert", other, False), growth] if other else [growth])
