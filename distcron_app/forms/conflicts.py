"""Optimistic locking for the admin's forms and formsets.

A page posts back the version of what it showed. If the stored rows have changed since, the form is
invalid until the user agrees to overwrite exactly that change.
"""

import copy
import json
from collections.abc import Iterator
from typing import Any

from django.db.models import Model
from django.forms import model_to_dict
from django.utils.crypto import salted_hmac
from django.utils.formats import localize
from django.utils.text import capfirst
from django.utils.translation import gettext as _

VERSION_INPUT = "seen_version"
# A checkbox whose value lists the versions that the user agrees to overwrite.
OVERWRITE_INPUT = "overwrite"


class Versioned:
    """The version check of a model form or a model formset."""

    data: Any
    is_bound: bool
    add_prefix: Any

    @property
    def row_forms(self) -> list[Any]:
        """Return the forms that edit stored rows. Each has a copy of its row in ``stored``."""
        raise NotImplementedError

    @property
    def version(self) -> str:
        """Return a digest of the stored values that the user can edit."""
        return digest([form.stored and form.stored_values for form in self.row_forms])

    @property
    def seen_version(self) -> str:
        """Return the version that the user's values are based on."""
        if not self.is_bound or self.version in self.data.get(OVERWRITE_INPUT, "").split():
            return self.version
        return str(self.data.get(self.add_prefix(VERSION_INPUT), ""))

    @property
    def is_stale(self) -> bool:
        return bool(self.row_forms) and self.seen_version != self.version

    def is_valid(self) -> bool:
        return bool(super().is_valid() and not self.is_stale)  # type: ignore[misc]

    def differences(self) -> Iterator[str]:
        """Describe how the entered values differ from the stored ones."""
        for form in self.row_forms:
            if form.stored is None:
                typed = (str(field.data) for field in form.visible_fields() if field.data)
                yield _("“%s” was deleted, and is not restored.") % " ".join(typed)
                continue
            row = "" if form is self else f"{form.stored}, "
            for field in form.visible_fields():
                if field.name in form.stored_values:
                    saved, entered = (_text(x, field.name) for x in (form.stored, form.instance))
                    if saved != entered:
                        yield describe_difference(row + capfirst(field.label), saved, entered)


class VersionedForm(Versioned):
    """A mixin for model forms."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        _remember_row(self)

    @property
    def row_forms(self) -> list[Any]:
        return [self] if vars(self)["stored"] else []


class VersionedFormSet(Versioned):
    """A mixin for model formsets. A row that someone else adds is no conflict, since it is kept."""

    initial_forms: list[Any]

    @property
    def row_forms(self) -> list[Any]:
        return self.initial_forms

    @property
    def is_stale(self) -> bool:
        # A formset that a script builds has no version input.
        return self.add_prefix(VERSION_INPUT) in self.data and super().is_stale

    def add_fields(self, form: Any, index: int | None) -> None:
        formset: Any = super()
        formset.add_fields(form, index)
        _remember_row(form)
        if form.stored is None and index is not None and index < formset.initial_form_count():
            # The row was deleted. Ignore its form, whose only error would be on the hidden id.
            form.empty_permitted, form.changed_data = True, []


def versioned(base: type[Any], mixin: type[Versioned]) -> type[Any]:
    """Return ``base``, or a subclass with ``mixin`` if a project's class lacks it."""
    return base if issubclass(base, mixin) else type(base.__name__, (mixin, base), {})


def digest(values: Any) -> str:
    """Return a version of the values that does not reveal them."""
    text = json.dumps(values, default=str, sort_keys=True)
    return salted_hmac("distcron.form", text, algorithm="sha256").hexdigest()[:20]


def describe_difference(label: str, saved: str, entered: str) -> str:
    # A string argument arrives as JSON, whose quotes would double those of the message.
    values = (text.strip('"') or "–" for text in (saved, entered))
    return _("{}: saved as “{}”, you entered “{}”").format(label, *values)


def _remember_row(form: Any) -> None:
    # Copy the row now, because validation writes the submitted values into the instance.
    row = form.instance
    form.stored = None if row._state.adding else copy.copy(row)
    form.stored_values = model_to_dict(row, form.fields) if form.stored else {}


def _text(row: Model, name: str) -> str:
    display = getattr(row, f"get_{name}_display", None)
    value = display() if display else getattr(row, name, None)
    return "" if value is None else str(localize(value))
