"""The function through which every interface saves a schedule."""

import pytest
from django.core.exceptions import ValidationError

from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.edits import move_to_zone, spread
from distcron_app.operations.saving import prepare_write, save_with_audit
from tests.factories import make_schedule, make_user

pytestmark = pytest.mark.django_db


def edit(schedule, values, **options):
    before = audit.snapshot(schedule)
    for name, value in values.items():
        setattr(schedule, name, value)
    write = prepare_write(schedule, before, Actor("ops", None, "api", "why"), **options)
    save_with_audit([write])
    return write.changed


def test_a_change_is_normalized_stored_and_audited():
    schedule = make_schedule()
    assert edit(schedule, {"timezone": "europe/riga"}) == ("timezone",)
    assert Schedule.objects.get().timezone == "Europe/Riga"
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.reason, entry.after) == ("change", "why", {"timezone": "Europe/Riga"})


@pytest.mark.parametrize(
    "change",
    [
        lambda row, **who: move_to_zone([row], "Europe/Riga", **who),
        lambda row, **who: spread([row], 300, **who),
    ],
)
def test_a_released_operation_only_records_its_user(change):
    user = make_user()
    change(make_schedule(), actor="ops", user=user, via="admin")
    assert AuditEntry.objects.get().user_id == user.pk


def test_jitter_takes_a_fixed_number_of_statements(django_assert_max_num_queries):
    rows = [make_schedule() for _ in range(20)]
    with django_assert_max_num_queries(15):
        assert spread(rows, 300, actor="ops", via="admin") == 20


def test_an_invalid_value_writes_nothing():
    with pytest.raises(ValidationError) as caught:
        edit(make_schedule(), {"cron": "61 * * * *"})
    assert list(caught.value.error_dict) == ["cron"]
    assert (Schedule.objects.get().cron, AuditEntry.objects.count()) == ("30 2 * * *", 0)


def test_errors_of_other_fields_do_not_block_a_partial_update():
    schedule = make_schedule(job="gone")
    edit(schedule, {"spread_seconds": 30, "notes": "not written"}, fields=["spread_seconds"])
    assert Schedule.objects.values_list("spread_seconds", "notes").get() == (30, "")
    assert AuditEntry.objects.get().after == {"spread_seconds": 30}
