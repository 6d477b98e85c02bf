"""Display preferences: theme, time zone, refresh interval and keyboard shortcuts.

A plain form stores them in a cookie, so they work without JavaScript.
"""

import dataclasses
from urllib.parse import parse_qsl, urlencode

from django import forms
from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.utils.http import url_has_allowed_host_and_scheme
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy
from django.views.decorators.http import require_POST

from distcron_app.conf.routes import page_url
from distcron_app.errors import TimetableError
from distcron_app.timetable.zones import zone

_COOKIE = "distcron_display"
_YEAR_SECONDS = 365 * 24 * 3600


class DisplayForm(forms.Form):
    """Display preferences. An empty value means the default."""

    theme = forms.ChoiceField(
        label=_("Theme"),
        required=False,
        choices=[
            ("", pgettext_lazy("theme", "System default")),
            ("light", pgettext_lazy("theme", "Light")),
            ("dark", pgettext_lazy("theme", "Dark")),
        ],
    )
    zone = forms.CharField(label=_("Time zone"), required=False, max_length=64)
    every = forms.ChoiceField(
        label=_("Auto-refresh"),
        required=False,
        choices=[
            ("", _("Page default")),
            ("2", _("Every 2 s")),
            ("5", _("Every 5 s")),
            ("15", _("Every 15 s")),
            ("60", _("Every minute")),
            ("0", _("Off")),
        ],
    )
    keys = forms.ChoiceField(
        label=_("Keyboard shortcuts"),
        required=False,
        choices=[
            ("", pgettext_lazy("shortcuts", "On")),
            ("off", pgettext_lazy("shortcuts", "Off")),
        ],
    )

    def clean_zone(self) -> str:
        name: str = self.cleaned_data["zone"]
        try:
            return str(zone(name)) if name else ""
        except TimetableError as error:
            raise forms.ValidationError(str(error)) from error


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Display:
    """One user's validated ``DisplayForm`` values."""

    theme: str = ""
    zone: str = ""
    every: str = ""
    keys: str = ""

    @classmethod
    def of(cls, request: HttpRequest) -> Display:
        """Read the preferences cookie, ignoring invalid values."""
        form = DisplayForm(dict(parse_qsl(request.COOKIES.get(_COOKIE, ""))))
        form.is_valid()
        return cls(**form.cleaned_data)

    def seconds(self, default: float) -> float:
        """Return a page's poll interval in seconds: the user's choice, or else ``default``.

        A page whose ``default`` is 0 never polls, whatever the user has chosen.
        """
        return float(self.every) if self.every and default else default

    @property
    def zones(self) -> list[tuple[str, str]]:
        """Return the time zone choices."""
        known = {"": _("Schedule time zone"), "UTC": "UTC"}
        named = {name: name for name in (settings.TIME_ZONE, self.zone)}
        return [(name, str(label)) for name, label in (known | named | known).items()]

    @property
    def form(self) -> DisplayForm:
        return DisplayForm(initial=dataclasses.asdict(self), auto_id="display_%s")


@require_POST
def set_display(request: HttpRequest) -> HttpResponse:
    """Store the preferences for a year and redirect to the originating page."""
    form = DisplayForm(request.POST)
    form.is_valid()
    next_url = request.POST.get("next", "")
    is_safe = url_has_allowed_host_and_scheme(next_url, {request.get_host()}, request.is_secure())
    response = redirect(next_url if is_safe else page_url("overview"))
    response.set_cookie(
        _COOKIE,
        urlencode({name: value for name, value in form.cleaned_data.items() if value}),
        max_age=_YEAR_SECONDS,
        path=page_url("overview"),
        secure=request.is_secure(),
        httponly=True,
        samesite="Lax",
    )
    return response
