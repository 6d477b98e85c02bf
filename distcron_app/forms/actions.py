"""Forms for the options of actions, shared by the admin, the dashboard and the API."""

import uuid
from collections.abc import Collection, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils.text import capfirst, format_lazy
from django.utils.translation import gettext_lazy as _

from distcron_app.errors import InvalidBackfill
from distcron_app.forms import commands
from distcron_app.forms.arguments import build_panel, merge_inputs, refuse_conflicts
from distcron_app.forms.fields import ArgumentsField, UntilField, ZonedDateTimeField, choice_errors
from distcron_app.forms.widgets import ArgumentsInput, ZoneInput
from distcron_app.lifecycle import audit
from distcron_app.models import Backfill, Maintenance, Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.operations import actions
from distcron_app.operations.actor import REASON_LENGTH, InvalidInput
from distcron_app.operations.backfills import BackfillRequest
from distcron_app.operations.permissions import may_catch_up
from distcron_app.parsing import fields as parsed
from distcron_app.parsing.instants import end_before_day
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.scheduling.consequences import describe_new_pause
from distcron_app.timetable.spread import MAX_OFFSET_SECONDS


class ActionForm(forms.Form):
    """The base form of actions: a reason for the audit log, and an idempotency key.

    The key makes a repeated submission harmless. ``schedules`` are the schedules affected, if any.
    They determine the time zone of the input and which fields apply.
    """

    reason = forms.CharField(
        label=_("Reason"),
        required=False,
        max_length=REASON_LENGTH,
        widget=forms.TextInput(attrs={"autocomplete": "off"}),
        help_text=_("Recorded in the audit log with your name."),
        error_messages={"required": _("Enter a reason.")},
    )
    idempotency_key = forms.CharField(
        max_length=64, min_length=8, initial=lambda: uuid.uuid4().hex, widget=forms.HiddenInput
    )

    # The names of rarely used fields, which the pages show in a collapsed section.
    rare: tuple[str, ...] = ()

    def __init__(
        self, *args: Any, schedules: Sequence[Schedule] = (), user: Any = None, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.schedules = schedules
        self.user = user
        self.zone = common_zone(schedules)
        self.prepare_fields(self.fields)

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        """Hook for adapting the fields to the schedules and the user."""

    def rare_fields(self) -> list[forms.BoundField]:
        return [field for field in self if field.name in self.rare]

    def is_unfolded(self) -> bool:
        """Return whether to expand the section of rarely used fields (``rare``).

        It is expanded if any of them has a value or an error.
        """
        return any(field.value() or field.errors for field in self.rare_fields())

    def options(self, via: audit.Via) -> dict[str, Any]:
        """Return the valid form as keyword arguments for the action's ``perform()``."""
        declared = {
            name: value for name, value in self.cleaned_data.items() if name in self.base_fields
        }
        return declared | {"actor": self.user.get_username(), "user": self.user, "via": via}

    def reject(self, error: InvalidInput | InvalidBackfill) -> None:
        """Show an operation's validation error next to the field that it concerns."""
        self.add_error(error.field if error.field in self.fields else None, capfirst(error.problem))


class RunNowForm(ActionForm):
    """The options of a manual run.

    Arguments and a scheduled time can only be given for a single schedule. ``arguments`` and
    ``scheduled_time`` prefill the form from an earlier run.
    """

    arguments = ArgumentsField()
    nominal_at = ZonedDateTimeField(label=_("Scheduled time"), required=False, has_picker=True)
    behind = forms.BooleanField(label=_("Queue behind the active run, if any"), required=False)

    rare = ("nominal_at", "behind")

    def __init__(
        self,
        *args: Any,
        arguments: dict[str, Any] | None = None,
        scheduled_time: datetime | None = None,
        **kwargs: Any,
    ) -> None:
        self._arguments = arguments
        self._scheduled_time = scheduled_time and scheduled_time.astimezone(UTC)
        super().__init__(*args, **kwargs)

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        if len(self.schedules) != 1:
            del fields["arguments"], fields["nominal_at"]
            return
        fields["arguments"].set_schedule(self.schedules[0], self._arguments)
        note = _("A time in {zone} that is passed to the job, and does not delay the run.")
        fields["nominal_at"].set_zone(self.zone, note)
        if self._scheduled_time:
            local = self._scheduled_time.astimezone(self.zone)
            # Omit the UTC offset, unless the time is ambiguous because DST repeats it.
            if local.replace(fold=0).utcoffset() == local.replace(fold=1).utcoffset():
                local = local.replace(tzinfo=None)
            fields["nominal_at"].initial = local.isoformat(timespec="seconds")
        self._add_argument_inputs(fields["arguments"])

    def clean_arguments(self) -> Any:
        refuse_conflicts(self.data)
        return self.cleaned_data["arguments"]

    def clean_nominal_at(self) -> datetime | None:
        """Return the entered time, or the exact prefilled time if the user left it unchanged.

        The input does not show fractions of a second, which would otherwise be lost.
        """
        entered: datetime | None = self.cleaned_data["nominal_at"]
        exact = self._scheduled_time
        return exact if exact and entered == exact.replace(microsecond=0) else entered

    def _add_argument_inputs(self, field: ArgumentsField) -> None:
        job = commands.choice_for(field.schedule.job, field.stored)
        shown: Any = {"job": job, "arguments": field.initial}
        # Merge the per-argument inputs into the JSON. The API and scripts that post only the JSON
        # have no such inputs.
        if isinstance(self.data, QueryDict):
            shown = self.data = self.data.copy()
            shown["job"] = job
            # Blank JSON means "use the usual arguments", so merge the inputs into those instead of
            # into an empty object.
            is_blank = "arguments" in shown and not shown["arguments"].strip()
            if is_blank:
                shown["arguments"] = field.initial
            merge_inputs(shown, self.zone)
            if is_blank and shown["arguments"] == field.initial:
                shown["arguments"] = ""
        widget = field.widget = ArgumentsInput()
        widget.has_job_choice = False
        widget.panel = lambda: build_panel(shown, is_checked=self.is_bound)
        field.help_text = _("They apply to this run only.")


class RetryForm(ActionForm):
    """The options of a retry. ``use_current`` chooses the schedule's current job and arguments."""

    use_current = forms.BooleanField(required=False)

    def visible_fields(self) -> list[forms.BoundField]:
        """Omit ``use_current``, which the page renders together with the arguments."""
        return [self["reason"]]


class ForcibleCancelForm(ActionForm):
    force = forms.BooleanField(
        label=_("Force stop"),
        required=False,
        help_text=_("Kills the worker once its other runs end, which may leave work half done."),
    )

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        fields["reason"].required = True


class _UntilForm(ActionForm):
    until = UntilField()
    until_help = _("Time zone: {zone}.")

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        fields["until"].set_zone(self.zone, self.until_help)


class PauseForm(_UntilForm):
    until_help = _("A time in {zone} (a run due then is paused too), or blank to resume manually.")

    def describe_end(self) -> str:
        """Name a single schedule's first run after the entered end, or return ""."""
        if "until" in self.errors or len(self.schedules) != 1:
            return ""
        until = self.cleaned_data["until"]
        return describe_new_pause(self.schedules[0], until) if until else ""

    def clean_until(self) -> datetime | None:
        until: datetime | None = self.cleaned_data["until"]
        return until and (end_before_day(self["until"].data, self.zone) or until)


class ResumeForm(ActionForm):
    """The options for resuming schedules: what to do with the runs missed while paused.

    The catch-up choices are only offered to users who may backfill the schedules.
    """

    missed = forms.ChoiceField(label=_("Runs missed while paused"), required=False)

    field_order = ("missed",)

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        choices = list(Schedule.OnResume.choices)
        if may_catch_up(self.user, self.schedules):
            choices += Schedule.CatchUp.choices
        default = str(_("Use each schedule's setting"))
        if len(self.schedules) == 1:
            default = _("Schedule setting: %s") % self.schedules[0].get_on_resume_display()
        fields["missed"].choices = [("", default), *choices]
        fields["missed"].error_messages.update(choice_errors([value for value, _label in choices]))


class BackfillForm(ActionForm):
    """The range and options of a backfill.

    ``expected`` is the number of runs that the user confirmed in the preview.
    """

    first_at = ZonedDateTimeField(label=_("From"), has_picker=True)
    last_at = ZonedDateTimeField(label=_("To"), is_end=True, has_picker=True)
    overlap = forms.ChoiceField(
        label=_("Overlap"),
        choices=Backfill.Overlap.choices,
        initial=Backfill.Overlap.ONE_BY_ONE,
        help_text=_("The schedule's other runs count towards the limit."),
        error_messages=choice_errors(Backfill.Overlap.values),
    )
    most_active = parsed.IntegerField(
        label=_("Maximum concurrent runs"),
        required=False,
        min_value=1,
        help_text=_("Leave blank to use the schedule's limit."),
    )
    per_minute = parsed.IntegerField(
        label=_("Runs per minute"),
        required=False,
        min_value=1,
        help_text=_("Leave blank for no rate limit."),
    )
    repeat = forms.ChoiceField(
        label=_("Scheduled times to include"),
        choices=Backfill.Repeat.choices,
        initial=Backfill.Repeat.NONE,
        help_text=_("A skipped time counts as having no run."),
        error_messages=choice_errors(Backfill.Repeat.values),
    )
    arguments = ArgumentsField()
    expected = forms.IntegerField(required=False, min_value=0, widget=forms.HiddenInput)

    _REQUEST_FIELDS = (
        "first_at",
        "last_at",
        "overlap",
        "most_active",
        "per_minute",
        "repeat",
        "arguments",
    )
    field_order = _REQUEST_FIELDS

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        fields["first_at"].set_zone(self.zone)
        fields["last_at"].set_zone(self.zone, _("The last day or time to include, in {zone}."))
        if len(self.schedules) == 1:
            fields["arguments"].set_schedule(self.schedules[0])
        else:
            del fields["arguments"]

    def hidden_fields(self) -> list[forms.BoundField]:
        """Leave out ``expected``, so that only the preview's button can confirm a backfill."""
        return [field for field in super().hidden_fields() if field.name != "expected"]

    def options(self, via: audit.Via) -> dict[str, Any]:
        options = super().options(via)
        values = {name: options.pop(name, None) for name in self._REQUEST_FIELDS}
        return options | {"request": BackfillRequest(**values)}


class CancelBackfillForm(ActionForm):
    let_run = forms.BooleanField(
        label=_("Let started runs finish"),
        required=False,
        help_text=_("Otherwise their jobs are asked to stop."),
    )

    def options(self, via: audit.Via) -> dict[str, Any]:
        options = super().options(via)
        options["is_stopping"] = not options.pop("let_run")
        return options


class TimeZoneForm(ActionForm):
    timezone = parsed.ZoneField(
        label=_("Time zone"), max_length=64, widget=ZoneInput(attrs={"size": 40})
    )

    field_order = ("timezone",)


class JitterForm(ActionForm):
    seconds = parsed.SecondsField(
        label=_("Maximum delay (seconds)"),
        initial=60,
        min_value=1,
        max_value=MAX_OFFSET_SECONDS,
        help_text=_("Each schedule gets its own delay, up to this limit."),
    )

    field_order = ("seconds",)


class MaintenanceForm(_UntilForm):
    until_help = _("Enter a time in {zone}, or leave blank to end maintenance manually.")
    force = forms.BooleanField(
        label=_("Replace the current maintenance"),
        required=False,
        help_text=_("Otherwise, maintenance mode lasts until both have ended."),
    )

    def prepare_fields(self, fields: dict[str, Any]) -> None:
        super().prepare_fields(fields)
        if not Maintenance.objects.on().exists():
            del fields["force"]


class PauseNodeForm(_UntilForm):
    until_help = _("Enter a time in {zone}, or leave blank to resume manually.")


class SilenceForm(_UntilForm):
    def prepare_fields(self, fields: dict[str, Any]) -> None:
        super().prepare_fields(fields)
        fields["until"].required = True


class SendTestAlertForm(ActionForm):
    """Selects the recipient of a test alert.

    Only configured recipients are offered, so the form cannot email arbitrary addresses.
    """

    recipient = forms.ChoiceField(label=_("Recipient"))

    field_order = ("recipient",)

    def __init__(self, *args: Any, recipients: Sequence[str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        field: Any = self.fields["recipient"]
        field.choices = [(name, name) for name in recipients]

    def options(self, via: audit.Via) -> dict[str, Any]:
        options = super().options(via)
        options["recipients"] = [options.pop("recipient")]
        return options


class ReleaseForm(ActionForm):
    """Confirms the forced release of a lock: the user must type one of its ``names``."""

    lock = forms.CharField(
        label=_("Lock name"),
        max_length=1000,
        widget=forms.TextInput(attrs={"autocomplete": "off", "spellcheck": "false"}),
    )

    field_order = ("lock",)

    def __init__(self, *args: Any, names: Collection[str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # Compare with the names as displayed: control characters cannot be typed.
        self._names = [escape_control_characters(name).strip() for name in names]
        self.fields["lock"].help_text = format_lazy(
            _("Type “{name}” to confirm."), name=self._names[0]
        )

    def clean_lock(self) -> str:
        typed: str = self.cleaned_data["lock"]
        if typed not in self._names:
            raise ValidationError(
                _("“%(typed)s” does not match the lock name. Type %(name)s."),
                params={"typed": typed, "name": self._names[0]},
            )
        return typed

    def options(self, via: audit.Via) -> dict[str, Any]:
        options = super().options(via)
        del options["lock"]
        return options


_FORMS: dict[actions.Action[..., Any], type[ActionForm]] = {
    actions.RUN_NOW: RunNowForm,
    actions.PAUSE: PauseForm,
    actions.RESUME: ResumeForm,
    actions.BACKFILL: BackfillForm,
    actions.CANCEL_BACKFILL: CancelBackfillForm,
    actions.MOVE_TO_ZONE: TimeZoneForm,
    actions.ADD_JITTER: JitterForm,
    actions.BEGIN_MAINTENANCE: MaintenanceForm,
    actions.PAUSE_NODE: PauseNodeForm,
    actions.SILENCE: SilenceForm,
    actions.SILENCE_JOB: SilenceForm,
    actions.SEND_TEST_ALERT: SendTestAlertForm,
    actions.RELEASE_LOCK: ReleaseForm,
}


def action_form_class(action: actions.Action[..., Any]) -> type[ActionForm]:
    return _FORMS.get(action, ActionForm)


def action_form(action: actions.Action[..., Any], data: Any = None, **kwargs: Any) -> ActionForm:
    """Return the form for an action's options. ``kwargs`` are passed to the form."""
    form = action_form_class(action)(data, **kwargs)
    form.fields["reason"].required = action.requires_reason
    return form


def common_zone(schedules: Sequence[Schedule]) -> tzinfo:
    """Return the schedules' time zone if they share a valid one, otherwise the project's."""
    names = {schedule.timezone for schedule in schedules}
    return zone_or_default(names.pop() if len(names) == 1 else "")
