"""The form for adding and changing a schedule."""

from collections.abc import Callable, Mapping
from typing import Any, cast

from django import forms
from django.apps import apps
from django.db import models
from django.db.models import Count
from django.http import QueryDict
from django.utils.functional import Promise
from django.utils.html import format_html
from django.utils.text import capfirst, slugify
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.conf import NOBODY, get_config
from distcron_app.errors import UnknownJob
from distcron_app.forms import chains, commands
from distcron_app.forms.arguments import format_json, merge_inputs
from distcron_app.forms.base import BaseScheduleForm
from distcron_app.forms.help_texts import CHOICE_HELP, MISSING_JOB_HELP, SHORT_HELP
from distcron_app.forms.repeat.conversion import stored_controls
from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.timing import TIMING_FIELDS, TimingForm, first_valid_zone
from distcron_app.forms.values import SpaceSeparatedChoiceField
from distcron_app.forms.widgets import ExplainedSelect, JobSelect, PillSelectMultiple
from distcron_app.jobs import registry
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.command_names import allowed_commands
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.locks.levels import level_names
from distcron_app.models import DEFINED_FIELDS, POLICY_FIELDS, Notification, Schedule, normalization
from distcron_app.models.policies import ALERT_AFTER_ERRORS
from distcron_app.operations.permissions import key_permissions
lazy from distcron_app.queries.scheduling import consequences

_KEY_LENGTH = 90  # The length of a generated key, which leaves room for a numeric suffix.
_LEVEL_LABELS = {
    "standard": gettext_lazy("standard: falls back to the database if the lock is unavailable"),
    "quorum": gettext_lazy("quorum: requires a majority of the Redis instances"),
    "critical": gettext_lazy("critical: also requires a database lock during the run"),
}


def _verbose_name(name: str) -> str | Promise:
    return cast("models.Field[Any, Any]", Schedule._meta.get_field(name)).verbose_name


def _uses(schedules: models.QuerySet[Schedule] | None = None) -> dict[str, int]:
    """Return the number of schedules per job. One query."""
    rows = Schedule.objects.all() if schedules is None else schedules
    return dict(rows.order_by().values_list("job").annotate(Count("pk")))


class ScheduleForm(BaseScheduleForm, TimingForm):
    """Add or change a schedule."""

    # The schedules that the user may see, or None for all. The admin sets this on the class that it
    # builds for each request.
    visible_schedules: models.QuerySet[Schedule] | None = None
    # The admin also sets the next two attributes: the schedules that may be chosen as parents, and
    # the function that validates link changes. Without them, the form has no "Runs after" field.
    # clean() puts the changes in ``link_edit``, which the admin saves.
    visible_parents: models.QuerySet[Schedule] | None = None
    check_links: Callable[[Schedule, chains.LinkEdit], None] | None = None
    link_edit = chains.LinkEdit()

    job = forms.ChoiceField(widget=JobSelect(uses=_uses))
    runs_after = chains.RunsAfterField()
    lock_level = forms.ChoiceField(
        required=False,
        widget=ExplainedSelect(
            label=gettext_lazy("Lock level"), help_texts=CHOICE_HELP["lock_level"]
        ),
    )
    notify_on = SpaceSeparatedChoiceField(
        required=False,
        choices=Notification.Event.choices,
        widget=PillSelectMultiple(label=gettext_lazy("Notify on")),
    )

    class Meta(TimingForm.Meta):
        fields = [
            "name",
            "key",
            "job",
            "arguments",
            *TIMING_FIELDS,
            "delivery",
            *POLICY_FIELDS,
            "notes",
            "owner",
            "tags",
            "environments",
        ]
        error_messages = {"alert_after": ALERT_AFTER_ERRORS}
        widgets = TimingForm.Meta.widgets | {
            **{
                name: ExplainedSelect(label=_verbose_name(name), help_texts=CHOICE_HELP[name])
                for name in ("overlap", "misfire", "delivery")
            },
            "name": forms.TextInput(attrs={"size": 60}),
            "notes": forms.Textarea(attrs={"rows": 3, "cols": 60}),
            "notify": forms.TextInput(attrs={"size": 60, "spellcheck": "false"}),
            "retry_on": forms.Textarea(attrs={"rows": 2, "cols": 60, "spellcheck": "false"}),
            "give_up_on": forms.Textarea(attrs={"rows": 2, "cols": 60, "spellcheck": "false"}),
        }
        help_texts = TimingForm.Meta.help_texts | {
            **SHORT_HELP,
            # These fields have a help text per choice instead.
            "overlap": "",
            "delivery": "",
        }

    class Media:
        css = {"all": ["distcron_app/admin/schedule.css"]}
        js = [
            forms.Script("distcron_app/admin/job_search.js", type="module"),
            forms.Script("distcron_app/admin/schedule.js", type="module"),
            forms.Script("distcron_app/admin/dependent_fields.js", type="module"),
        ]

    def __init__(self, *args: Any, **options: Any) -> None:
        if self.source is not None and options.get("instance") is None:
            # For "Save as new", copy the original's values for the fields that have no input on the
            # page, or only a disabled one.
            names = [name for name in DEFINED_FIELDS if name != "key"]
            kept = (name for name in names if name not in self.page_layout)
            options["instance"] = Schedule(**{name: getattr(self.source, name) for name in kept})
            opened = self.page_layout.fit(stored_controls(self.source))
            values = forms.model_to_dict(self.source, names, ["interval_anchor", "arguments"])
            options["initial"] = values | opened | (options.get("initial") or {})
        super().__init__(*args, **options)
        self._prepare_links()

    @classmethod
    def complete_data(cls, data: QueryDict, stored: Schedule | None, layout: Layout) -> QueryDict:
        data = super().complete_data(data, stored, layout)
        if stored is not None and "job" not in layout:
            data["job"] = commands.choice_for(stored.job, stored.arguments)
        if stored is not None and "arguments" not in layout:
            data["arguments"] = format_json(registry.masked_value(stored.arguments, stored.job))
        return data

    @classmethod
    def normalize_data(cls, data: QueryDict) -> QueryDict:
        data = super().normalize_data(data)
        merge_inputs(data, first_valid_zone(data.get("timezone")))
        return data

    def clean(self) -> dict[str, Any]:
        # Read the overlap policy as submitted, before super().clean() replaces a blank with "skip".
        # For a one-off schedule the two differ: only an explicit "skip" is stored as max_queued=0.
        given = {"overlap": self.cleaned_data.get("overlap")} if "overlap" in self.data else {}
        cleaned = super().clean()
        if cleaned.keys() >= {*normalization.FIELDS}:
            stored = vars(self.source or self.instance)
            given["kind"] = cleaned["kind"]
            if cleaned["max_queued"] != stored["max_queued"]:
                given["max_queued"] = cleaned["max_queued"]
            cleaned |= normalization.implied_limit(given, stored)
        if "key" not in self.fields and not self.instance.key:
            self.instance.key = self._generate_key("")
        try:
            self._clean_links(cleaned)
        except forms.ValidationError as error:
            self.add_error(chains.RUNS_AFTER, error)
        return cleaned

    def _prepare_links(self) -> None:
        visible, schedule = self.visible_parents, self.instance
        if visible is None or chains.RUNS_AFTER not in self.page_layout:
            self.fields.pop(chains.RUNS_AFTER, None)
        elif field := self.fields.get(chains.RUNS_AFTER):
            field.widget.suggest = lambda entered: chains.suggestions(entered, schedule, visible)
            if schedule.pk:
                self.initial[chains.RUNS_AFTER] = chains.opened_links(schedule, visible)

    def _clean_links(self, cleaned: dict[str, Any]) -> None:
        entered, visible = cleaned.get(chains.RUNS_AFTER), self.visible_parents
        if not isinstance(entered, chains.Entered) or visible is None or self.check_links is None:
            return
        edit = chains.read_edit(entered, cleaned.get("kind", ""), self.instance, visible)
        self.check_links(self.instance, edit)
        self.link_edit = edit

    def clean_name(self) -> str:
        name: str = self.cleaned_data["name"]
        if self.source is not None and name == self.source.name:
            return _("%s (copy)") % name[:180]
        return name

    def clean_key(self) -> str:
        """Return the key, or generate one if it is blank or was copied by "Save as new"."""
        key: str = self.cleaned_data["key"]
        if not key or (self.source is not None and key == self.source.key):
            key = self._generate_key(key)
        message = _("You need the permission %s to use this key, because a job runs after it.")
        for permission in key_permissions().get(key, ()) if key != self.instance.key else ():
            if self.user is not None and not self.user.has_perm(permission):
                raise forms.ValidationError(message % permission)
        return key

    def _generate_key(self, key: str) -> str:
        choice = self.data.get("job", "")
        job = commands.command_name(choice) or choice.rpartition(".")[2]
        generated = key or slugify(self.data.get("name", "")) or slugify(job) or "schedule"
        return _unique_key(generated[:_KEY_LENGTH])

    def clean_job(self) -> str:
        name = commands.job_name(self.cleaned_data["job"])
        self.check_job(name)
        return name

    def clean_arguments(self) -> Any:
        arguments = super().clean_arguments()
        command = commands.command_name(self.data.get("job", ""))
        if not command or not isinstance(arguments, dict):
            return arguments
        if arguments.setdefault("command", command) != command:
            message = _("The JSON names another command. Select the command in the Job field.")
            raise forms.ValidationError(message, code="other_command")
        return arguments

    def _own_fields(self) -> dict[str, forms.Field]:
        return ScheduleForm.declared_fields

    def _prepare(self) -> None:
        super()._prepare()
        self._prepare_arguments()
        self._set_job_choices()
        self._set_lock_level_choices()
        self._offer_default_overlap()
        if key := cast("forms.CharField | None", self.fields.get("key")):
            key.required = False
            if self.instance.pk and self.data.get(self.add_prefix("key")) == self.instance.key:
                # Do not validate an unchanged key, because application code may have stored one
                # that is not a slug.
                key.validators, key.strip = [], False
        for name in ("job", "lock_level", "notify_on"):
            model_field = cast("models.Field[Any, Any]", Schedule._meta.get_field(name))
            self.fields[name].label = capfirst(model_field.verbose_name)
            self.fields[name].help_text = ""
        # With JavaScript, the style sheet hides this help text, and the job picker shows the same
        # advice when a search finds nothing.
        self.fields["job"].help_text = format_html(
            '<span class="dc-no-search">{}</span>', MISSING_JOB_HELP
        )
        self._set_alert_help()

    def _set_job_choices(self) -> None:
        command_choices = [(choice, choice) for choice in allowed_commands()]
        groups = {_("Management commands"): command_choices} if command_choices else {}
        is_hidden = {
            CELERY_TASK: not get_config().celery_tasks,
            SHELL_COMMAND: not get_config().shell_commands,
            # Hide the generic job, because each allowed management command is listed separately.
            MANAGEMENT_COMMAND: True,
        }
        for job in registry.all_jobs():
            if self._may_use(job) and not is_hidden.get(job.name):
                groups.setdefault(_app_of(job), []).append((job.name, _label(job)))
        offered = {name for choices in groups.values() for name, _text in choices}
        current = self.initial["job"] = commands.choice_for(
            self.initial.get("job", ""), self.instance.arguments
        )
        # Also list the stored job and the submitted one if they are not offered, so that validation
        # can say what is wrong with them.
        others = {
            name: self._label_of_other(name) for name in (current, self.data.get("job")) if name
        }
        field = self.fields["job"]
        assert isinstance(field, forms.ChoiceField)  # noqa: S101 - declared above
        if isinstance(field.widget, JobSelect):
            field.widget.uses = lambda: _uses(self.visible_schedules)
        field.choices = [
            ("", "---------"),
            *sorted(groups.items()),
            *((name, label) for name, label in others.items() if name not in offered),
        ]

    def _offer_default_overlap(self) -> None:
        """Offer "default" as a separate overlap choice, although it is stored as "skip".

        The two differ for a one-off schedule. By default, its run waits for an active run to end;
        with an explicit "skip", it is skipped.
        """
        if field := cast("forms.ChoiceField | None", self.fields.get("overlap")):
            field.choices = [("", _("default")), *Schedule.Overlap.choices]
            row = self.instance
            is_default = row.pk is None or row.effective_overlap() != row.overlap
            if is_default and self.initial.get("overlap", row.overlap) == Schedule.Overlap.SKIP:
                self.initial["overlap"] = ""

    def _set_lock_level_choices(self) -> None:
        offered = {name: _LEVEL_LABELS.get(name, name) for name in level_names()}
        submitted = self.data.get(self.add_prefix("lock_level"), "")
        for name in (self.instance.lock_level, submitted):
            if name and name not in offered:
                offered[name] = _("%s (not available)") % name
        self.initial.setdefault("lock_level", self.instance.lock_level)
        field = self.fields["lock_level"]
        assert isinstance(field, forms.ChoiceField)  # noqa: S101 - declared above
        field.choices = list(offered.items())

    def clean_lock_level(self) -> str:
        return self.cleaned_data["lock_level"] or self.instance.lock_level

    def _set_alert_help(self) -> None:
        """List the configured channels, and the project's defaults that an entry replaces."""
        config = get_config()
        text = _("Email addresses or {nobody}, instead of the default ({default}).")
        if config.channels:
            text = _(
                "Email addresses, channels ({channels}) or {nobody}, instead of the default "
                "({default})."
            )
        recipients = format_html(
            text,
            channels=", ".join(config.channels),
            nobody=format_html("<code>{}</code>", NOBODY),
            default=", ".join(config.notify) or _("no recipients"),
        )
        labels = [str(Notification.Event(event).label) for event in config.notify_on]
        events = _("A selection replaces the default (%s).") % (", ".join(labels) or _("no events"))
        helps = {"notify": recipients, "notify_on": events}
        # The preview's script replaces the notes while the user types.
        markup = '{} <span class="dc-retries" data-part="{}" aria-live="polite">{}</span>'
        names = helps.keys() & self.fields.keys()
        # Do not use self[name] here, because a bound field copies the help text when it is created.
        values = {
            name: self.fields[name].widget.value_from_datadict(self.data, {}, self.add_prefix(name))
            for name in names
        }
        notes = alert_notes(values if self.is_bound else self.initial)
        for name in names:
            self.fields[name].help_text = format_html(markup, helps[name], name, notes[name])

    def _may_use(self, job: registry.Job) -> bool:
        return not job.permission or self.user is None or self.user.has_perm(job.permission)

    def _label_of_other(self, name: str) -> str:
        try:
            return _label(registry.get(name))
        except UnknownJob:
            return _("%s (not registered)") % name


def alert_notes(values: Mapping[str, Any]) -> dict[str, str]:
    """Say, by field, which default recipients and events these form values leave out."""
    events = values.get("notify_on") or ""
    return {
        "notify": consequences.describe_replaced_recipients(str(values.get("notify") or "")),
        "notify_on": consequences.describe_replaced_events(
            events if isinstance(events, str) else " ".join(events)
        ),
    }


def _app_of(job: registry.Job) -> str:
    """Return the verbose name of the app that contains the job."""
    module = job.function.__module__
    config = apps.get_containing_app_config(module)
    return str(config.verbose_name) if config else module.partition(".")[0]


def _unique_key(base: str) -> str:
    """Return the key, with a numeric suffix if it is taken."""
    taken = set(Schedule.objects.filter(key__startswith=base).values_list("key", flat=True))
    numbered = (f"{base}-{number}" for number in range(2, len(taken) + 3))
    return next(key for key in (base, *numbered) if key not in taken)


def _label(job: registry.Job) -> str:
    # Look up the job's summary in the translations, because the project's catalogue may have it.
    return f"{job.name} — {_(job.summary)}" if job.summary else job.name
