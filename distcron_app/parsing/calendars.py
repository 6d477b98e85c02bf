"""The sources of a holiday calendar: an uploaded file, pasted text, or a country."""

import re
from importlib.util import find_spec

from django.conf import settings
from django.utils.text import capfirst
from django.utils.translation import get_language
from django.utils.translation import gettext as _

from distcron_app.parsing.date_lists import read_date_list
from distcron_app.parsing.dates import DateOrder
from distcron_app.parsing.text import decode_text
from distcron_app.timetable.events import Listing
from distcron_app.timetable.ical_source import MAX_FILE, check_size

_ICAL = re.compile(r"BEGIN:V(?:CALENDAR|EVENT)", re.IGNORECASE)
# Some programs fold a long iCalendar line in the middle of a UTF-8 character. This finds such a
# fold, so that it can be moved behind the character.
_SPLIT_CHARACTER = re.compile(rb"(?<=[\x80-\xf4])(\r?\n[ \t])([\x80-\xbf]{1,3})")
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")


def read_file(data: bytes, *, timezone: str, order: DateOrder | None = None) -> Listing:
    """Return the days in an iCalendar, CSV or text file. Raise ValueError."""
    if len(data) > MAX_FILE:
        raise ValueError(_("The file is larger than %d MB. Split it.") % (MAX_FILE // 10**6))
    if data.startswith(_WORKBOOKS):
        raise ValueError(_("The file is a workbook or an archive. Save it as CSV, or unpack it."))
    check_size(len(data), max(map(data.rstrip().count, (b"\n", b"\r"))))
    text = decode_text(_SPLIT_CHARACTER.sub(rb"\2\1", data))
    return read_text(text, timezone=timezone, order=order)


def read_text(text: str, *, timezone: str, order: DateOrder | None = None) -> Listing:
    """Return the days in iCalendar text or in a list of dates. Raise ValueError."""
    if not _ICAL.search(text):
        return read_date_list(text, order=order)
    # Imported here because every process loads this module through the admin, and few need the
    # iCalendar libraries.
    from distcron_app.timetable.ical import read_ical

    return read_ical(text, timezone=timezone or settings.TIME_ZONE, as_written=not timezone)


def has_countries() -> bool:
    """Return whether the ``holidays`` extra is installed."""
    return find_spec("holidays") is not None


def read_country(text: str, years: range) -> Listing:
    """Return the holidays of ``ID``, ``Indonesia`` or a region such as ``US-CA``.

    Raise ValueError for an unknown country or region. Needs the ``holidays`` extra.
    """
    import holidays

    code, region = _country_and_region(text)
    country = holidays.country_holidays(code)
    regions = {name.lower(): name for name in country.subdivisions}
    if region and region not in regions:
        message = _("Unknown region %(region)r. Write one of: %(known)s.")
        known = ", ".join([code, *(f"{code}-{name}" for name in country.subdivisions)])
        raise ValueError(message % {"region": region.upper(), "known": known})
    language = (get_language() or "").partition("-")[0]
    listing = Listing()
    for category in country.supported_categories:
        label = _category_label(category)
        if category != country.default_category:
            listing.optional.add(label)
        days = holidays.country_holidays(
            code,
            subdiv=regions.get(region),
            years=years,
            categories=(category,),
            language=language if language in country.supported_languages else "en_US",
        )
        for day in days:
            for name in days.get_list(day):
                listing.add(day, day, name, label)
    listing.notes.append(_("Future dates can be estimates. Compare them with the official list."))
    return listing


def _country_and_region(text: str) -> tuple[str, str]:
    from holidays.registry import COUNTRIES

    codes = {alias.lower(): names[1] for names in COUNTRIES.values() for alias in names}
    name, _dash, region = text.lower().partition("-")
    if code := codes.get(re.sub(r"[ -]", "", text.lower())) if len(name) > 3 else None:
        return code, ""
    if code := codes.get(name.replace(" ", "")):
        return code, region.strip()
    raise ValueError(_("Unknown country %r. Write an ISO code such as ID or US-CA.") % text)


def _category_label(category: str) -> str:
    labels = {"public": _("Public holidays"), "government": _("Government holidays")}
    return labels.get(category) or str(capfirst(category.replace("_", " ")))
