"""The cron field and the preview that a project offers to its own users."""

import gc
import sys
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django import forms
from django.core.exceptions import ValidationError
from django.utils import translation

from distcron_app import cron, schedules
from distcron_app.forms import CronField
from distcron_app.models import Schedule
from tests.cost import at_most_calls

VALID = [
    "0 8 * * mon-fri",
    "@daily",
    " 0 8 * * Senin ",
    "0 8 * * *\r\n\r\n30 17 * * fri",
    "0 9 L * *",
]
INVALID = [
    "61 * * * *",
    "0 0 30 2 *",
    "* * * * * *",
    "@reboot",
    "0 8 * * * rm -rf x",
    "100%s",
    "<b>",
    "0 8 * * \x00",
    "0 8 * * *\nnever",
    "0 8 * * *\n" * 11,
    "1," * 200 + "1 * * * *",
    "9" * 100_000,
]


class DigestForm(forms.Form):
    when = CronField()


def save(expression):
    return schedules.create_or_update("digest", "project.demo.heartbeat", cron(expression))


@pytest.mark.parametrize("text", VALID)
def test_cleaned_value_is_saved_and_runs_at_the_previewed_times(db, text):
    form = DigestForm({"when": text})
    assert form.is_valid(), form.errors
    schedule = save(form.cleaned_data["when"])
    preview = schedules.preview(form.cleaned_data["when"], after=schedule.planned_from)
    assert list(preview.times) == schedule.upcoming(5)
    assert preview.description == schedule.in_words()


@pytest.mark.parametrize("text", INVALID, ids=lambda text: ascii(text[:20]))
def test_field_and_preview_refuse_what_a_schedule_refuses(db, text):
    with pytest.raises(ValidationError):
        save(text)
    with pytest.raises(ValidationError) as previewing:
        schedules.preview(text)
    form = DigestForm({"when": text})
    assert form.has_error("when", "invalid")
    assert list(previewing.value.message_dict) == ["cron"]
    assert "<b>" not in form.as_p()


def test_error_names_the_cause_in_the_users_language():
    (english,) = DigestForm({"when": "61 * * * *"}).errors["when"]
    with translation.override("id"):
        (indonesian,) = DigestForm({"when": "61 * * * *"}).errors["when"]
    assert "61" in english
    assert "61" in indonesian
    assert english != indonesian


def test_blank_is_an_error_only_if_required():
    assert DigestForm({"when": " \n"}).has_error("when", "required")
    assert CronField(required=False).clean(" ") == ""
    assert CronField(required=False, empty_value=None).clean("") is None


def test_validators_see_only_valid_expressions():
    seen = []
    field = CronField(validators=[seen.append])
    with pytest.raises(ValidationError):
        field.clean("never")
    field.clean("0 8 * * * \r\n 0 9 * * *")
    assert seen == ["0 8 * * *\n0 9 * * *"]


@pytest.mark.parametrize("zone", ["America/New_York", ZoneInfo("America/New_York")])
@pytest.mark.parametrize(
    "after", [datetime.fromisoformat("2027-03-12T12:00"), datetime(2027, 3, 12, 17, tzinfo=UTC)]
)
def test_times_are_local_across_a_clock_change(zone, after):
    preview = schedules.preview("30 2 * * *", timezone=zone, count=3, after=after)
    assert [at.isoformat() for at in preview.times] == [
        "2027-03-13T02:30:00-05:00",
        "2027-03-14T03:00:00-04:00",
        "2027-03-15T02:30:00-04:00",
    ]
    assert preview.warnings


def test_description_and_warnings_are_translated():
    english = schedules.preview("*/45 * * * *")
    with translation.override("id"):
        indonesian = schedules.preview("*/45 * * * *")
    assert english.description != indonesian.description
    assert len(english.warnings) == len(indonesian.warnings) > 0
    assert english.warnings != indonesian.warnings


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"expression": "@daily", "timezone": "Asia/Jakrata"}, "timezone"),
        ({"expression": "@daily", "timezone": ""}, "timezone"),
        ({"expression": ""}, "cron"),
        ({"expression": None}, "cron"),
    ],
)
def test_preview_reports_errors_by_field(options, field):
    with pytest.raises(ValidationError) as caught:
        schedules.preview(**options)
    assert list(caught.value.message_dict) == [field]


@pytest.mark.parametrize("count", [-1, 1001, "5"])
def test_preview_refuses_a_bad_count(count):
    with pytest.raises(ValueError, match="count must be"):
        schedules.preview("@daily", count=count)


def codes(field, text):
    try:
        field.clean(text)
    except ValidationError as error:
        return [each.code for each in error.error_list]
    return []


OVERSIZED = [
    "* * * * *\n" * 250_000,
    "1," * 10**6 + "\n@daily",
    "*\n" * 1000,
    "@daily" + " " * 10**6 + "x",
]


@pytest.mark.parametrize("text", OVERSIZED, ids=lambda text: str(len(text)))
def test_oversized_text_is_refused_at_once_and_not_kept(text):
    fields = [CronField(max_length=200), CronField(), CronField(max_length=None)]
    schedules.preview("@daily")
    references = sys.getrefcount(text)
    with at_most_calls(10_000):
        found = [codes(field, text) for field in fields]
        with pytest.raises(ValidationError):
            schedules.preview(text)
        Schedule(cron=text).normalize_timing()
    assert (found[0], found[1][-1], found[2]) == (["max_length"], "invalid", ["invalid"])
    gc.collect()
    assert sys.getrefcount(text) == references


def test_indentation_and_blank_lines_do_not_count():
    text = "".join(f"{' ' * 300}0 {hour} * * *\r\n\r\n" for hour in range(10))
    assert len(CronField(max_length=100).clean(text).splitlines()) == 10
    assert schedules.preview(text).times


@pytest.mark.tier("ci")
def test_rare_times_far_ahead_are_cheap():
    after = datetime(2027, 1, 1, tzinfo=UTC)
    with at_most_calls(1_500_000):
        preview = schedules.preview("0 9 29 2 *", timezone="Europe/Berlin", count=1000, after=after)
    assert len(preview.times) == 1000
    assert {(at.month, at.day, at.hour) for at in preview.times} == {(2, 29, 9)}


@pytest.mark.tier("ci")
def test_each_line_is_searched_only_for_its_own_times():
    text = "\n".join(f"{day % 6} 9 29 2 &{day % 6}" for day in range(10))
    with at_most_calls(600_000):
        times = schedules.preview(text, timezone="UTC", count=100).times
    assert list(times) == sorted(set(times))
    assert len(times) == 100


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("text", "minutes"),
    [
        ("0/1 * ? * *", 1),
        ("*/45 * * * *", 15),
        ("@hourly", 60),
        ("0 9 * * *\n0 9 * * mon", 1440),
        ("0 * * * *\n5 3 * * *", 5),
        ("59 23 * * *\n1 0 * * *", 2),
        ("58 23 31 12 *\n1 0 1 1 *", 3),
        ("0 9 29 2 &mon\n7 9 * * mon", 7),
        ("0 9 1,L * *", 1440),
        ("0 9 * * mon", 7 * 1440),
        ("@monthly", 28 * 1440),
    ],
)
def test_min_interval_is_the_shortest_gap_between_any_two_times(text, minutes):
    gap = timedelta(minutes=minutes)
    assert codes(CronField(min_interval=gap), text) == []
    assert codes(CronField(min_interval=gap + timedelta(seconds=1)), text) == ["min_interval"]


def test_min_interval_names_the_limit_and_must_be_a_timedelta():
    with pytest.raises(ValidationError, match="at most every 15 minutes"):
        CronField(min_interval=timedelta(minutes=15)).clean("* * * * *")
    with pytest.raises(TypeError, match="timedelta"):
        CronField(min_interval=15)


@pytest.mark.parametrize(
    ("code", "text"), [("invalid", "100%"), ("max_length", "x" * 21), ("min_interval", "* * * * *")]
)
def test_messages_can_be_replaced(code, text):
    field = CronField(
        max_length=20, min_interval=timedelta(hours=1), error_messages={code: "Not %(value)s."}
    )
    with pytest.raises(ValidationError) as caught:
        field.clean(text)
    assert caught.value.messages == [f"Not {text}."]


@pytest.mark.parametrize(
    "text",
    [
        "@reboot",
        "@daily\n@every 5m",
        "rate(5 minutes)",
        "*/5 * * * * *",
        "9 0 8 * * ? 2030",
        "0 9 * * * UTC",
    ],
)
def test_errors_advise_no_option_that_the_form_lacks(text):
    (message,) = DigestForm({"when": text}).errors["when"]
    assert "five fields" in message
    assert not any(word in message for word in ("interval", "once", "schedule"))


@pytest.mark.parametrize("strip", [True, False])
def test_several_lines_survive_an_unchanged_model_form(strip):
    class Form(forms.ModelForm):
        notes = CronField(strip=strip)

        class Meta:
            model = Schedule
            fields = ["notes"]

    assert '<input type="text"' in str(Form(instance=Schedule(notes="@daily"))["notes"])
    row = Schedule(notes="0 8 * * *\n0 9 * * *")
    assert "0 8 * * *\n0 9 * * *</textarea>" in str(Form(instance=row)["notes"])
    assert not Form({"notes": "0 8 * * *\r\n0 9 * * *"}, instance=row).has_changed()
    assert Form({"notes": "0 8 * * *"}, instance=row).has_changed()


def test_options_of_a_char_field():
    assert CronField(strip=False).clean(" @daily ") == " @daily "
    assert not CronField().has_changed("@daily \r\n\r\n@hourly", "@daily\n@hourly")
    assert not CronField(disabled=True).has_changed("@daily", "never")
    assert not CronField(required=False, empty_value=None).has_changed(None, " ")
    assert codes(CronField(min_length=9), "@daily") == ["min_length"]


def test_a_null_expression_is_named():
    with pytest.raises(TypeError, match=r"cron\(\): expected a cron expression.*got None"):
        cron(None)
