"""A form field with which a project's own users enter a cron expression."""

from datetime import timedelta
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.core.validators import MaxLengthValidator
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy as _

from distcron_app.timetable.limits import MAX_CRON_INPUT, MAX_CRON_TEXT
lazy from distcron_app.queries.scheduling import cron_preview
lazy from distcron_app.timetable.text import phrases


class TextInput(forms.TextInput):
    """A text input that becomes a text area for a multi-line value, to keep its line breaks."""

    def render(self, name: str, value: Any, attrs: Any = None, renderer: Any = None) -> SafeString:
        if isinstance(value, str) and len(value.strip()[:MAX_CRON_INPUT].splitlines()) > 1:
            return forms.Textarea({"rows": 4, **self.attrs}).render(name, value, attrs, renderer)
        return super().render(name, value, attrs, renderer)


class CronField(forms.CharField):
    """Cleans to text that ``cron()`` accepts: one cron expression, or several on separate lines.

    ``min_interval`` is the shortest allowed time between two runs, on the wall clock.
    """

    widget = TextInput
    default_error_messages = {
        "invalid": "%(reason)s",
        "min_interval": _("This runs too often. It may run at most %(limit)s."),
    }

    def __init__(
        self,
        *,
        max_length: int | None = MAX_CRON_TEXT,
        min_interval: timedelta | None = None,
        **options: Any,
    ) -> None:
        if not isinstance(min_interval, timedelta | None):
            raise TypeError(f"CronField(): min_interval must be a timedelta, got {min_interval!r}.")
        self.min_interval = min_interval
        super().__init__(max_length=max_length, **options)

    def to_python(self, value: Any) -> str | None:
        text = super().to_python(value)
        if not (text and self.strip) or len(text) > MAX_CRON_INPUT:
            return text
        return "\n".join(filter(None, map(str.strip, text.splitlines())))

    def validate(self, value: str | None) -> None:
        """Check the length, then the syntax, so that ``validators`` get only valid expressions."""
        super().validate(value)
        if not value:
            return
        errors = self._length_errors(value)
        # If the text exceeds a custom max_length, report only that. If it exceeds the default
        # limit, no schedule can store it, so also run the syntax check, which quickly reports it as
        # invalid.
        if not errors or self.max_length == MAX_CRON_TEXT:
            errors += self._expression_errors(value)
        if errors:
            raise ValidationError(errors)

    def has_changed(self, initial: Any, data: Any) -> bool:
        """Return whether the text has changed, ignoring the style of line endings.

        With ``strip``, also ignore blank lines and surrounding spaces. A stored value may have
        them, although the cleaned input does not.
        """
        if self.strip:
            return super().has_changed(self.to_python(initial), data)
        return not self.disabled and (initial or "").splitlines() != (data or "").splitlines()

    def widget_attrs(self, widget: forms.Widget) -> dict[str, Any]:
        typing_aids = {"autocapitalize": "none", "autocomplete": "off", "spellcheck": "false"}
        return typing_aids | widget.attrs | super().widget_attrs(widget)

    def _length_errors(self, value: str) -> list[ValidationError]:
        if self.max_length is None:
            return []
        try:
            MaxLengthValidator(int(self.max_length), self.error_messages.get("max_length"))(value)
        except ValidationError as error:
            # Drop the traceback, whose frames would keep the oversized text in memory.
            return [error.with_traceback(None)]
        return []

    def _expression_errors(self, value: str) -> list[ValidationError]:
        try:
            schedule = cron_preview.unsaved_schedule(value, "UTC")
        except ValidationError as error:
            return [self._error("invalid", value=value, reason=error.messages[0])]
        limit = self.min_interval
        if limit and cron_preview.has_shorter_gap(schedule, limit):
            text = phrases.describe_interval(-(-limit // timedelta(minutes=1)) * 60)
            limit_text = text[0].lower() + text[1:]
            return [self._error("min_interval", value=value, limit=limit_text, limit_value=limit)]
        return []

    def _error(self, code: str, **params: Any) -> ValidationError:
        return ValidationError(self.error_messages[code], code=code, params=params)
