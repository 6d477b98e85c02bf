"""HTML for times, states, links and JSON in the admin."""

import json
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any

from django.db import models
from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import pgettext

from distcron_app.clock import utc_now
from distcron_app.conf import routes
from distcron_app.models import Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.text.formatting import format_relative, state_icon
lazy from distcron_app.queries.run_explanations import output
lazy from distcron_app.timetable.text import phrases

_BAD = frozenset({"invalid", "blocked", "failed", "lost", "suspect", "dead", "dropped"})


def display_zone(schedule: Schedule | None) -> tzinfo:
    """Return the schedule's time zone, or else the project's if there is no valid one."""
    return zone_or_default(schedule.timezone if schedule else "")


def instant(value: datetime | None, tz: tzinfo | None = None, *, has_zone: bool = True) -> str:
    """Render a time with its zone and its distance from now, and UTC as its tooltip."""
    if value is None:
        return "–"
    clock, zone = local_time(value, tz or timezone.get_current_timezone()).rsplit(" ", 1)
    return format_html(
        '<time datetime="{}" title="{}" tabindex="0">{}</time> '
        '<span class="distcron-relative">{}</span>',
        value.astimezone(UTC).isoformat(),
        local_time(value, UTC),
        # A no-break space keeps the zone on the same line as the time.
        f"{clock}\N{NO-BREAK SPACE}{zone}" if has_zone else clock,
        relative_text(value),
    )


def skipped(reason: str) -> SafeString | str:
    """Render the reason why a scheduled time is skipped, or "" if there is none."""
    if not reason:
        return ""
    return format_html(
        '<span class="distcron-note">{}</span>', _("Skipped: %(why)s") % {"why": reason}
    )


def relative(value: datetime, tz: tzinfo) -> SafeString:
    """Render a relative time, with the absolute time as its tooltip."""
    return format_html(
        '<time class="distcron-relative" datetime="{}" title="{}" tabindex="0">{}</time>',
        value.astimezone(UTC).isoformat(),
        " · ".join(dict.fromkeys(local_time(value, zone) for zone in (tz, UTC))),
        relative_text(value),
    )


def local_time(value: datetime, tz: tzinfo) -> str:
    """Format a time in the given zone, with the zone's abbreviation."""
    local = value.astimezone(tz)
    clock = f"{local:%H:%M:%S}" if local.second else f"{local:%H:%M}"
    this_year = utc_now().astimezone(tz).year
    day = "D j M" if local.year == this_year else "D j M Y"
    return f"{phrases.format_day(local.date(), day)} {clock} {local.tzname()}"


def relative_text(value: datetime) -> str:
    """Format a time relative to now, as the dashboard does."""
    return format_relative(value, utc_now())


def state(obj: models.Model) -> SafeString:
    """Render the state of a schedule or run as an icon and a label."""
    get_label = getattr(obj, "get_state_label", None) or getattr(obj, "get_state_display")  # noqa: B009
    return named_state(getattr(obj, "state", ""), get_label())


def lost_parent() -> SafeString:
    """Render the state of a chained schedule that no parent schedule starts any more.

    Its last link is gone, or its parent was removed from the code. The parent is not named, because
    it may be hidden from the user.
    """
    return named_state("blocked", pgettext("state", "lost its parent"))


def named_state(value: str, label: str) -> SafeString:
    """Render a state as an icon and a label, so that it does not rely on colour."""
    return format_html(
        '<span class="distcron-state{}"><svg viewBox="0 0 16 16" aria-hidden="true">{}</svg>'
        "\N{NO-BREAK SPACE}{}</span>",
        " distcron-bad" if value in _BAD else "",
        SafeString(state_icon(value).svg),
        label,
    )


def admin_url(target: models.Model | type[models.Model], view: str, *args: str, site: str) -> str:
    """Return the URL of an admin view for an object or a model, or "" if the site lacks it."""
    meta = target._meta
    url_args = args if isinstance(target, type) else (target.pk, *args)
    return routes.admin_url(f"{meta.app_label}_{meta.model_name}_{view}", *url_args, sites=[site])


def link(obj: models.Model, text: object, *, site: str) -> SafeString:
    """Return a link to the page of ``obj`` in the admin site called ``site``."""
    return optional_link(admin_url(obj, "change", site=site), text)


def list_link(model: type[models.Model], query: str, text: object, *, site: str) -> SafeString:
    """Return a link to a filtered list in the admin site called ``site``."""
    url = admin_url(model, "changelist", site=site)
    return optional_link(url and f"{url}?{query}", text)


def optional_link(url: str, text: object) -> SafeString:
    """Return a link, or only its text if there is no such page."""
    return format_html('<a href="{}">{}</a>', url, text) if url else format_html("{}", text)


def bare_list(template: str, rows: Iterable[Sequence[Any]]) -> str:
    """Render a list without bullets, with each row formatted by ``template``, or else a dash."""
    items = format_html_join("", f"<li>{template}</li>", rows)
    return format_html('<ul class="distcron-runs">{}</ul>', items) if items else "–"


def json_block(value: Any) -> str:
    """Render indented JSON with its control characters made visible, or a dash if it is empty."""
    if value in (None, {}, ""):
        return "–"
    text = output.escape_control_characters(json.dumps(value, ensure_ascii=False, indent=2))
    # tabindex makes the block scrollable by keyboard.
    return format_html('<pre class="distcron-output" tabindex="0">{}</pre>', text)
