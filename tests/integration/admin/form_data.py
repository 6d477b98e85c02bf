"""POST data for the schedule form."""

import re
from html import unescape
from typing import Any

ADD = "admin:distcron_schedule_add"


def new_schedule_data(**values: Any) -> dict[str, Any]:
    return {
        "name": "Morning report",
        "key": "",
        "job": "project.demo.heartbeat",
        "arguments": "{}",
        "kind": "weeks",
        "plain_at": "09:00",
        "plain_weekdays": ["1", "2", "3", "4", "5"],
        "timezone": "Asia/Jakarta",
    } | values


def inputs(page: str, form_id: str = "schedule_form") -> dict[str, list[str]]:
    """Return the data that a browser would submit for the unchanged page."""
    form = page[page.index(f'id="{form_id}"') :]
    found: dict[str, list[str]] = {}
    for tag in re.findall(r"<input [^>]*>", form):
        name, value = re.search(r'name="([^"]*)"', tag), re.search(r'value="([^"]*)"', tag)
        kind = re.search(r'type="([\w-]+)"', tag)
        is_box = kind is not None and kind[1] in ("checkbox", "radio")
        if name and kind and kind[1] != "submit" and (not is_box or " checked" in tag):
            default = "on" if is_box else ""
            found.setdefault(name[1], []).append(unescape(value[1]) if value else default)
    for name, options in re.findall(r'<select name="([^"]*)"[^>]*>(.*?)</select>', form, re.DOTALL):
        chosen = re.search(r'<option value="([^"]*)"[^>]* selected', options)
        first = re.search(r'<option value="([^"]*)"', options)
        found.setdefault(name, []).append(unescape((chosen or first)[1]))  # type: ignore[index]
    for name, text in re.findall(
        r'<textarea name="([^"]*)"[^>]*>\n?(.*?)</textarea>', form, re.DOTALL
    ):
        found[name] = [unescape(text)]
    return found
