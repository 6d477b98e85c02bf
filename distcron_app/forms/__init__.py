"""The forms of schedules and holiday calendars, with their fields and widgets."""

from distcron_app.forms.arguments import ArgumentsPanel, build_panel
from distcron_app.forms.cron_field import CronField
from distcron_app.forms.overrides import RESET_PREFIX, OverrideForm
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.forms.timing import CRONTAB_COMMAND, TIMING_FIELDS, TimingForm, first_valid_zone
from distcron_app.forms.values import SET_BUTTON, button_value
from distcron_app.forms.widgets import DayInput, WeekdaysInput, ZoneInput, zone_clock_text

__all__ = [
    "CRONTAB_COMMAND",
    "RESET_PREFIX",
    "SET_BUTTON",
    "TIMING_FIELDS",
    "ArgumentsPanel",
    "CronField",
    "DayInput",
    "OverrideForm",
    "ScheduleForm",
    "TimingForm",
    "WeekdaysInput",
    "ZoneInput",
    "build_panel",
    "button_value",
    "first_valid_zone",
    "zone_clock_text",
]
