"""The forms of a holiday calendar and of its days."""

from typing import TYPE_CHECKING, Any, cast

from django import forms
from django.core.signing import BadSignature
from django.http import QueryDict
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.forms.calendar_import import PendingImport
from distcron_app.forms.conflicts import VersionedForm
from distcron_app.forms.widgets import DayInput, WeekdaysInput, ZoneInput
from distcron_app.models import Calendar, CalendarEntry
from distcron_app.parsing import calendars as sources
from distcron_app.parsing import fields as parsed
from distcron_app.text.language import gettext_lazy
from distcron_app.timetable.events import Event, Listing
from distcron_app.timetable.ical_source import MAX_FILE

if TYPE_CHECKING:
    _CalendarForm = forms.ModelForm[Calendar]
    _EntryForm = forms.ModelForm[CalendarEntry]
else:
    _CalendarForm = _EntryForm = forms.ModelForm


COLUMNS = ("name", "timezone", "weekdays")
IMPORT_FIELDS = ("ical", "dates", "date_order", "country", "years")
_SOURCES = ("ical", "dates", "country")
_DEFAULT_YEARS = 3


class CalendarForm(VersionedForm, _CalendarForm):
    """The form of a holiday calendar, with optional fields for importing days.

    ``clean()`` reads the days to import into ``pending``. The form then stays invalid until it is
    posted again from the preview, whose selection is ``events``. The admin stores those.
    """

    ical = forms.FileField(
        required=False,
        label=gettext_lazy("File"),
        help_text=gettext_lazy("An iCalendar (.ics), CSV or text file of up to 5 MB."),
        widget=forms.FileInput(attrs={"accept": ".ics,.ical,.csv,.tsv,.txt"}),
    )
    dates = forms.CharField(
        required=False,
        strip=False,
        label=gettext_lazy("List of dates"),
        help_text=gettext_lazy(
            "One date or range per line, such as 2027-12-24 to 2027-12-26 Christmas."
        ),
        widget=forms.Textarea(attrs={"rows": 3, "cols": 60, "spellcheck": "false"}),
    )
    date_order = forms.ChoiceField(
        required=False,
        label=gettext_lazy("Date order"),
        choices=[
            ("", gettext_lazy("Detect")),
            ("dmy", gettext_lazy("Day/month/year")),
            ("mdy", gettext_lazy("Month/day/year")),
        ],
    )
    country = forms.CharField(
        required=False,
        max_length=60,
        label=gettext_lazy("Country"),
        help_text=gettext_lazy("An ISO code, optionally with a region: ID, US-CA."),
    )
    years = parsed.IntegerField(
        required=False,
        initial=_DEFAULT_YEARS,
        min_value=1,
        max_value=30,
        label=gettext_lazy("Number of years"),
        help_text=gettext_lazy("For a country, starting with the current year."),
    )

    class Meta:
        model = Calendar
        fields = [*COLUMNS]
        field_classes = {"timezone": parsed.ZoneField}
        widgets = {
            "timezone": ZoneInput(attrs={"size": 30}),
            "weekdays": WeekdaysInput(label=gettext_lazy("Excluded weekdays")),
        }
        help_texts = {"weekdays": ""}

    class Media:
        css = {"all": ["distcron_app/admin/schedule.css"]}

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if "country" in self.fields and not sources.has_countries():
            self.fields["country"].disabled = self.fields["years"].disabled = True
            self.fields["country"].help_text = _("Requires the distcron[holidays] extra.")
        self.pending: PendingImport | None = None
        self.events: list[Event] = []
        self.import_error = ""

    def is_valid(self) -> bool:
        if not super().is_valid() or "_cancel" in self.data:
            return False
        return self.pending is None or bool(self.events)

    def clean(self) -> dict[str, Any]:
        """Read the import source, if one is given."""
        cleaned: dict[str, Any] = super().clean() or self.cleaned_data
        given = [name for name in _SOURCES if str(cleaned.get(name) or "").strip()]
        if len(given) > 1:
            self.add_error(
                given[-1], _("Import one source at a time: a file, a list or a country.")
            )
        elif given and "timezone" not in self.errors:
            try:
                self.pending = PendingImport.of(self._read(given[0], cleaned), len(self.data))
            except ValueError as error:
                self.add_error(given[0], str(error))
        elif "pending" in self.data and "_cancel" not in self.data:
            self._confirm_import()
        return cleaned

    def _confirm_import(self) -> None:
        try:
            self.pending = PendingImport.load(self.data["pending"])
        except BadSignature:
            message = _("The preview has expired and nothing was imported. Import the days again.")
            raise forms.ValidationError(message) from None
        revision = str(self.instance.revision)
        if self.data.get("replace", revision) != revision:
            self.import_error = _("The calendar changed after this preview. Check it again.")
        elif "_import" in self.data:
            self.events = self.pending.selected(cast("QueryDict", self.data).getlist("events"))
            self.import_error = "" if self.events else _("Select at least one event.")

    def _read(self, source: str, cleaned: dict[str, Any]) -> Listing:
        value, order = cleaned[source], cleaned.get("date_order")
        timezone = cleaned.get("timezone", self.instance.timezone)
        if source == "country":
            year, count = utc_now().year, cleaned.get("years") or _DEFAULT_YEARS
            listing = sources.read_country(value, range(year, year + count))
        elif source == "dates":
            listing = sources.read_text(value, timezone=timezone, order=order or None)
        else:
            data = value.read(MAX_FILE + 1)
            try:
                listing = sources.read_file(data, timezone=timezone, order=order or None)
            except ValueError as error:
                raise ValueError(f"{value.name}: {error}") from None
        if not listing.categories:
            raise ValueError(" ".join([_("No dates were found."), *listing.notes[:1]]))
        return listing


class EntryForm(_EntryForm):
    """One excluded day, or a range if the last day is filled in."""

    first = parsed.DateField(label=gettext_lazy("Date"), widget=DayInput())
    last = parsed.DateField(
        label=gettext_lazy("Last day (optional)"), required=False, widget=DayInput()
    )

    class Meta:
        model = CalendarEntry
        fields = ["first", "last", "summary"]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Leave the last day blank for a single day, so that moving the day does not turn it into a
        # range.
        is_single_day = self.initial.get("last") == self.initial.get("first")
        if is_single_day and not self.data.get(self.add_prefix("last")):
            self.initial["last"] = None

    def clean_last(self) -> Any:
        """Default to the first day."""
        return self.cleaned_data["last"] or self.cleaned_data.get("first")


def snapshot(calendar: Calendar) -> dict[str, Any]:
    """Return the stored state of a calendar, for the audit log."""
    columns = Calendar.objects.filter(pk=calendar.pk).values(*COLUMNS).first() or {}
    return {**columns, "entries": list(map(str, calendar.entries.all())) if columns else []}
