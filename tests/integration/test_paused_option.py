"""The options that the functions of ``schedules`` share with an import."""

from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError

from distcron_app import cron, schedules
from distcron_app.models import Schedule

pytestmark = pytest.mark.django_db

JOB = "project.demo.invoice_close"
DAILY = cron("0 8 * * *")
SAVES = {
    "create_or_update": lambda **options: schedules.create_or_update("a", JOB, DAILY, **options),
    "update": lambda **options: schedules.update("a", **options),
    "run_once": lambda **options: schedules.run_once(JOB, timedelta(days=1), key="a", **options),
    "apply": lambda **options: schedules.apply(
        schedules.Entry(key, JOB, DAILY, **options) for key in "abc"
    ),
}
every_function = pytest.mark.parametrize("save", SAVES.values(), ids=SAVES)


@pytest.mark.tier("ci")
@every_function
@pytest.mark.parametrize(("stored", "given"), [(False, True), (False, "Unpaid"), (True, False)])
def test_existing_schedule_keeps_its_state_with_one_warning(save, stored, given):
    SAVES["apply"](paused=stored)

    with pytest.warns(UserWarning, match=r"pause\(\) and schedules\.resume\(\)") as caught:
        save(paused=given, priority=3)

    assert [each.filename for each in caught] == [__file__]
    saved = schedules.get("a")
    assert (saved.state == Schedule.State.PAUSED, saved.priority) == (stored, 3)


@pytest.mark.tier("ci")
@every_function
@pytest.mark.parametrize(("stored", "given"), [(False, False), (True, True), (True, None)])
def test_no_warning_if_nothing_is_ignored(save, stored, given, recwarn):
    SAVES["apply"](paused=stored)

    save(paused=given)

    assert not recwarn.list


@every_function
@pytest.mark.parametrize("name", ["imported_from", "state", "state_reason", "defined_in"])
def test_other_fields_of_an_import_are_refused(save, name):
    SAVES["apply"]()

    with pytest.raises(ValidationError, match=name):
        save(**{name: "x"})
