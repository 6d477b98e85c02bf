"""``schedulerctl delete``."""

import pytest
from django.contrib.auth.models import Permission, User

from distcron_app.models import AuditEntry, Run, Schedule
from tests.factories import make_invoice_schedule, make_past_run
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


def test_delete_is_audited_and_keeps_the_runs() -> None:
    run = make_past_run(make_invoice_schedule("old"), "succeeded")
    user = User.objects.create_user("siti")
    user.user_permissions.add(Permission.objects.get(codename="delete_schedule"))

    answer = ctl("delete", "old", "--reason", "unused", "--user", "siti", "--yes", "--json")

    assert answer.data["deleted"] == ["old"]
    assert not Schedule.objects.exists()
    assert Run.objects.get() == run
    assert AuditEntry.objects.values_list("verb", "actor", "via", "reason").get() == (
        "delete",
        "siti",
        "cli",
        "unused",
    )


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["--dry-run"], 0),
        ([], 5),
        (["missing", "--yes"], 4),
        (["coded", "--yes"], 5),
        (["--yes", "--user", "siti"], 5),
        (["--dry-run", "--user", "siti"], 5),
        (["--yes", "--reason", " "], 2),
    ],
)
def test_a_dry_run_or_refusal_deletes_nothing(words: list[str], code: int) -> None:
    make_invoice_schedule("old")
    make_invoice_schedule("coded", defined_in="shop.jobs:12")
    User.objects.create_user("siti")

    assert ctl("delete", "--reason", "unused", "old", *words).code == code
    assert Schedule.objects.count() == 2
    assert not AuditEntry.objects.exists()
