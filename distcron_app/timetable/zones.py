"""Time zone names, data and DST transitions.

Data comes from the ``tzdata`` package rather than the operating system, so nodes with the same
version compute the same times. All caches are bounded and thread-safe.
"""

import difflib
import functools
import importlib
import re
import unicodedata
import zoneinfo
from bisect import bisect_left
from dataclasses import dataclass
from datetime import timedelta
from importlib import resources

from django.utils.translation import gettext_lazy as _

from distcron_app.clock import EPOCH
from distcron_app.errors import TimetableError
from distcron_app.timetable.typography import plain_text

_HOST_DEPENDENT = frozenset({"localtime", "posixrules", "local", "system"})
_ABBREVIATIONS = {"wib": "Asia/Jakarta", "wita": "Asia/Makassar", "wit": "Asia/Jayapura"}
_OFFSET = re.compile(
    r"(?:utc|gmt)? ?([+-]) ?([01]?\d|2[0-3])(?:[:.]?([0-5]\d))?(?::([0-5]\d))?", re.I | re.A
)
# Places without an IANA name, and abbreviations that several zones share. These are suggested in an
# error message, but never accepted as input.
_SUGGESTIONS = {
    alias: name
    for name, aliases in {
        "Asia/Jakarta": "bandung batam medan palembang semarang surabaya yogyakarta",
        "Asia/Makassar": "bali balikpapan denpasar lombok manado",
        "Asia/Jayapura": "ambon papua",
        "Asia/Kolkata": "bangalore delhi mumbai new_delhi",
        "Asia/Shanghai": "beijing",
        "Asia/Singapore": "sgt",
        "Asia/Tokyo": "jst",
        "Europe/Berlin": "cest",
        "America/New_York": "edt et",
        "America/Chicago": "cdt",
        "America/Denver": "mdt",
        "America/Los_Angeles": "pdt pst pt san_francisco",
    }.items()
    for alias in aliases.split()
}
# Zones for UTC offsets (in minutes) that are not whole hours, which the Etc/GMT zones do not cover.
# Each of these zones keeps its offset all year.
_FRACTIONAL_OFFSETS = {
    210: "Asia/Tehran",
    270: "Asia/Kabul",
    330: "Asia/Kolkata",
    345: "Asia/Kathmandu",
    390: "Asia/Yangon",
    525: "Australia/Eucla",
    570: "Australia/Darwin",
    -570: "Pacific/Marquesas",
}
# Twice the length of the longest zone name. It bounds the search for a similar name.
_MAX_NAME_LENGTH = 64

# The supported range of Unix time. It stops short of years 1 and 9999, where datetimes overflow
# when an offset is applied.
FIRST_SECOND = -62_000_000_000
LAST_SECOND = 253_000_000_000
_DAY = 86_400
_CYCLE = 146_097 * _DAY  # the calendar repeats after 400 years
_BLOCKS_PER_CYCLE = 50
# 8 years; changes are loaded and cached in blocks of this length
_BLOCK = _CYCLE // _BLOCKS_PER_CYCLE
# This block starts in the year 2202. By then every zone follows a yearly rule, so its changes
# repeat every 400 years and later blocks can reuse those of the first cycle.
_FIRST_REGULAR_BLOCK = 29
# The interval at which a zone's offset is sampled. It misses nothing, because two changes of one
# zone are at least 6.9 days apart.
_PROBE_STEP = 3 * _DAY


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """The clock changes of one zone within a time range. All values are seconds.

    Change ``i`` happens at the UTC second ``at[i]`` and replaces ``offsets[i]`` by
    ``offsets[i + 1]``. ``ends[i]`` is the wall time at which the old segment ends and
    ``starts[i]`` the one at which the new segment starts: a gap if starts > ends,
    a fold if starts < ends; ``edges[i]`` is the earlier of both. Nothing is known before
    the UTC second ``since`` and from ``until`` on.
    """

    at: tuple[int, ...]
    offsets: tuple[int, ...]
    ends: tuple[int, ...]
    starts: tuple[int, ...]
    edges: tuple[int, ...]
    since: int
    until: int


def parse_zone(value: object) -> str:
    """Return the IANA name of a time zone as typed. Raise TimetableError.

    >>> parse_zone("asia/jakarta"), parse_zone("WITA"), parse_zone("UTC+7")
    ('Asia/Jakarta', 'Asia/Makassar', 'Etc/GMT-7')
    >>> parse_zone("New York")
    'America/New_York'
    """
    text = "" if value is None else str(value).strip()
    if text in zone_names():
        return text
    resolved = _resolve(plain_text(text)) if len(text) <= _MAX_NAME_LENGTH else ""
    return resolved or check_timezone(text)


def parse_offset(text: str) -> timedelta | None:
    """Return the offset east of UTC in ``Z``, ``+07:00`` or ``GMT+7``; None for other text."""
    if text.lower() in ("z", "utc"):
        return timedelta(0)
    match = _OFFSET.fullmatch(text)
    if match is None:
        return None
    hours, minutes, seconds = (int(part or 0) for part in match.groups()[1:])
    offset = timedelta(hours=hours, minutes=minutes, seconds=seconds)
    return -offset if match[1] == "-" else offset


def check_timezone(name: str) -> str:
    """Return ``name`` if it is an IANA time zone, spelled exactly. Raise TimetableError."""
    known = zone_names()
    if isinstance(name, str) and name in known:
        return name
    shown = str(name)[:_MAX_NAME_LENGTH]
    if not shown:
        message = _("The time zone is empty. Enter an IANA name such as Asia/Jakarta or UTC.")
        raise TimetableError("timezone", message)
    if shown.strip().lower().removeprefix("/etc/") in _HOST_DEPENDENT:
        message = _(
            "Time zone %(name)r depends on the host. Enter an IANA name such as "
            "Asia/Jakarta or UTC."
        )
        raise TimetableError("timezone", message % {"name": shown})
    nearest = nearest_zone(shown)
    if nearest:
        message = _("Unknown time zone %(name)r. Did you mean %(nearest)s?")
    else:
        message = _("Unknown time zone %(name)r. Enter an IANA name such as Asia/Jakarta.")
    raise TimetableError("timezone", message % {"name": shown, "nearest": nearest})


@functools.lru_cache(maxsize=1024)
def zone(name: str) -> zoneinfo.ZoneInfo:
    """Return the zone from the ``tzdata`` package. Raise TimetableError for an unknown name.

    The object is not registered with zoneinfo's own cache and cannot be pickled.
    """
    check_timezone(name)
    with resources.files("tzdata.zoneinfo").joinpath(*name.split("/")).open("rb") as file:
        return zoneinfo.ZoneInfo.from_file(file, key=name)


def tzdata_version() -> str:
    """Return the version of the zone data in use, such as ``2026f``."""
    return str(importlib.import_module("tzdata").IANA_VERSION)


def changes_around(name: str, first: int, last: int) -> Changes:
    """Return the zone's clock changes in a range that covers ``first`` to ``last``.

    Both are UTC seconds. The range starts at least a day before ``first``, and ends beyond
    ``last``.
    """
    return changes(name, first // _BLOCK, last // _BLOCK + 1)


@functools.lru_cache(maxsize=1024)
def changes(name: str, first_block: int, last_block: int) -> Changes:
    """Return a zone's clock changes from ``first_block`` to ``last_block``, inclusive.

    A block is a period of eight years, numbered from 1970.
    """
    since, until = _block_start(first_block), _block_start(last_block + 1)
    at: list[int] = []
    offsets = [_offset(zone(name), since)]
    for block in range(first_block, last_block + 1):
        cycles = max(0, (block - _FIRST_REGULAR_BLOCK) // _BLOCKS_PER_CYCLE)
        for second, offset in _probed_changes(name, block - cycles * _BLOCKS_PER_CYCLE):
            if second + cycles * _CYCLE <= until:
                at.append(second + cycles * _CYCLE)
                offsets.append(offset)
    ends = tuple(map(int.__add__, at, offsets, strict=False))
    starts = tuple(map(int.__add__, at, offsets[1:], strict=False))
    return Changes(
        at=tuple(at),
        offsets=tuple(offsets),
        ends=ends,
        starts=starts,
        edges=tuple(map(min, ends, starts, strict=False)),
        since=since,
        until=until,
    )


def _block_start(block: int) -> int:
    return min(max(block * _BLOCK - _DAY, FIRST_SECOND), LAST_SECOND + _DAY)


@functools.lru_cache(maxsize=1024)
def _probed_changes(name: str, block: int) -> tuple[tuple[int, int], ...]:
    """Return the UTC second and the new offset of each change in a block.

    Changes are found by sampling the offset, and then bisecting where it differs.
    """
    timezone, since, until = zone(name), _block_start(block), _block_start(block + 1)
    found, previous = [], _offset(timezone, since)
    for probe in range(since, until, _PROBE_STEP):
        later = min(probe + _PROBE_STEP, until)
        offset = _offset(timezone, later)
        if offset != previous:
            seconds = range(probe + 1, later + 1)
            index = bisect_left(seconds, True, key=lambda at: _offset(timezone, at) == offset)
            found.append((seconds[index], offset))
            previous = offset
    return tuple(found)


def _offset(timezone: zoneinfo.ZoneInfo, second: int) -> int:
    offset = (EPOCH + timedelta(seconds=second)).astimezone(timezone).utcoffset()
    assert offset is not None  # noqa: S101 - a ZoneInfo always has one
    return offset // timedelta(seconds=1)


@functools.lru_cache(maxsize=1)
def zone_names() -> frozenset[str]:
    """Return the names of all zones that are accepted."""
    names = resources.files("tzdata").joinpath("zones").read_text("utf-8").split()
    return frozenset(names) - {"Factory"}  # That zone stands for no place.


def nearest_zone(name: str) -> str:
    """Return the zone that was probably meant, by its abbreviation, city or spelling, or ""."""
    text = plain_text(name)
    if resolved := _resolve(text):
        return resolved
    normalized = text.lower().replace(" ", "_")
    # Do not guess at an offset such as "GMT+7": a similar spelling is a different offset.
    if any(map(str.isdigit, normalized)):
        return ""
    city = normalized.rpartition("/")[2]
    cities = {key.rpartition("/")[2]: known for key, known in _by_lowercase_name().items()}
    cities |= _SUGGESTIONS
    # Require an exact match for a short name, because short names resemble unrelated ones.
    if city in cities or len(city) <= 4:
        return cities.get(city, "")
    close = difflib.get_close_matches(city, cities, n=1, cutoff=0.8)
    return cities[close[0]] if close else ""


def _resolve(text: str) -> str:
    """Return the one zone that the text can mean, or ""."""
    key = re.sub(r" ?[/\\] ?", "/", text.lower()).replace(" ", "_")
    if name := _ABBREVIATIONS.get(key) or _by_lowercase_name().get(key):
        return name
    offset = parse_offset(text)
    if offset is None:
        return _by_city().get(_city_key(text), "")
    if offset % timedelta(minutes=1):
        return ""
    minutes = offset // timedelta(minutes=1)
    if minutes % 60:
        return _FRACTIONAL_OFFSETS.get(minutes, "")
    # Etc/GMT names have the opposite sign, as in POSIX: UTC+7 is Etc/GMT-7.
    name = f"Etc/GMT{-minutes // 60:+d}" if minutes else "UTC"
    return name if name in zone_names() else ""


@functools.lru_cache(maxsize=1)
def _by_lowercase_name() -> dict[str, str]:
    return {name.lower(): name for name in sorted(zone_names())}


@functools.lru_cache(maxsize=1)
def _by_city() -> dict[str, str]:
    """Return the zone of each city that has exactly one.

    ``zone.tab`` has only current names, and no aliases such as Australia/South or US/Eastern.
    """
    table = resources.files("tzdata.zoneinfo").joinpath("zone.tab").read_text("utf-8")
    found: dict[str, list[str]] = {}
    for name in zone_names().intersection(re.findall(r"\t(\w+/\S+)", table)):
        area, *provinces, city = name.split("/")
        # Skip a town that is named only with its province, because "San Juan" or "Petersburg"
        # usually means a place elsewhere.
        if not provinces or f"{area}/{city}" in zone_names():
            found.setdefault(_city_key(city), []).append(name)
    return {city: names[0] for city, names in found.items() if len(names) == 1}


def _city_key(text: str) -> str:
    """Return a city's name without case, accents, blanks and punctuation."""
    return re.sub(r"[ _.'\u0300-\u036f-]", "", unicodedata.normalize("NFKD", text.lower()))
