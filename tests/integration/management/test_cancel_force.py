"""``cancel --force`` for runs that have not been asked to stop yet."""

import pytest

from distcron_app.models import AuditEntry
from tests.factories import make_node, make_run
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(
    ("state", "threads"), [("queued", 8), ("claimed", 8), ("running", 8), ("running", 1)]
)
def test_force_first_cancels_in_the_usual_way(settings, state, threads):
    settings.DISTCRON = settings.DISTCRON | {"THREADS": threads}
    run = make_run(state=state, node=None if state == "queued" else make_node())
    words = ["cancel", str(run.pk), "--force", "--reason", "wrong month"]

    assert ctl(*words, "--dry-run").code == 0
    assert not AuditEntry.objects.exists()
    answer = ctl(*words)

    run.refresh_from_db()
    assert answer.code == 0
    assert run.cancel_requested_at if state == "running" else run.state == "cancelled"
    assert list(AuditEntry.objects.values_list("verb", flat=True)) == ["cancel"]
    assert ("--force" in answer.error) == (state == "running" and threads > 1)


def test_force_is_refused_with_all():
    run = make_run(state="queued")

    answer = ctl("cancel", "--all", "--state", "queued", "--yes", "--force", "--reason", "wrong")

    run.refresh_from_db()
    assert (answer.code, run.state) == (2, "queued")
    assert "--force takes one run" in answer.error
