"""Autocomplete options for the list filters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from django.utils.html import format_html_join
from django.utils.safestring import SafeString

from distcron_app.jobs import registry
from distcron_app.jobs.commands.command_names import allowed_commands
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Schedule
from distcron_app.queries.scheduling.schedule_names import looks_like_id, with_id
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import Page

# Suggest at most this many schedules. More options would be larger than the rest of the page.
_MAX_SCHEDULES = 1000
_CACHE_SECONDS = 60


def _read_schedules() -> SafeString:
    schedules = Schedule.objects.of(SCHEDULES).order_by("name", "pk")
    rows = schedules.values_list("pk", "key", "name")[:_MAX_SCHEDULES]
    uses = Counter(text for _pk, key, name in rows for text in {key.lower(), name.lower()})
    # Repeat the name in the label, because Firefox shows and searches only the label.
    options = (
        (with_id(name, pk) if uses[name.lower()] > 1 or looks_like_id(name) else name, name, key)
        for pk, key, name in rows
    )
    return format_html_join("", '<option value="{}" label="{} · {}"></option>', options)


_schedules = QueryCache(_read_schedules, _CACHE_SECONDS)


def _options(values: Iterable[str]) -> SafeString:
    return format_html_join("", '<option value="{}"></option>', ((value,) for value in values))


def suggestions(page: Page) -> dict[str, Any]:
    """Return the autocomplete options of schedules, jobs and nodes for ``_suggestions.html``.

    The schedules are cached, and queried again after a minute or after a change.
    """
    can_view = page.request.user.has_perm("distcron.view_schedule")
    members = page.membership
    return {
        "suggested": {
            "schedules": _schedules.get(changed=members.changed).value if can_view else "",
            "jobs": _options([*(job.name for job in registry.all_jobs()), *allowed_commands()]),
            "nodes": _options(sorted({node.name for node in (*members.alive, *members.sleeping)})),
        }
    }
