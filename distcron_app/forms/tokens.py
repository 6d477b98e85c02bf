"""The form for creating an API token."""

from typing import TYPE_CHECKING

from django import forms
from django.utils.translation import gettext_lazy

from distcron_app.models import ApiToken
from distcron_app.parsing import fields as parsed

if TYPE_CHECKING:
    _TokenForm = forms.ModelForm[ApiToken]
else:
    _TokenForm = forms.ModelForm

_DEFAULT_DAYS, _MAX_DAYS = 90, 3650


class TokenForm(_TokenForm):
    """The name, user and lifetime of a new token."""

    days = parsed.IntegerField(
        label=gettext_lazy("Valid for (days)"),
        required=False,
        initial=_DEFAULT_DAYS,
        min_value=1,
        max_value=_MAX_DAYS,
        help_text=gettext_lazy("Leave blank for a token that never expires."),
    )

    class Meta:
        model = ApiToken
        fields = ("name", "user")
        help_texts = {"user": gettext_lazy("The token has this user's permissions.")}
        error_messages = {
            "user": {
                "invalid_choice": gettext_lazy(
                    "No user has the ID “%(value)s”. Use the search icon to find a user."
                )
            }
        }
