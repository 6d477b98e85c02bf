"""The job picker leaves out built-in jobs that the settings do not let run anything."""

import pytest

from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import Schedule

pytestmark = pytest.mark.django_db

SHELL, COMMAND = "distcron.shell_command", "distcron.management_command"


def is_listed(name, **options):
    return ScheduleForm(**options).fields["job"].valid_value(name)


@pytest.mark.parametrize("name", [SHELL, COMMAND])
def test_a_job_with_an_empty_allowlist_is_listed_only_for_its_schedules(settings, name):
    settings.DISTCRON = settings.DISTCRON | {"SHELL_COMMANDS": [], "MANAGEMENT_COMMANDS": []}

    assert not is_listed(name)
    assert is_listed(name, instance=Schedule(job=name))


def test_an_allowed_program_lists_the_shell_job(settings):
    settings.DISTCRON = settings.DISTCRON | {"SHELL_COMMANDS": ["/bin/true"]}

    assert is_listed(SHELL)
