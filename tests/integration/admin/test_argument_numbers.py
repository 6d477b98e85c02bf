"""A form refuses a job argument whose separator may mark thousands."""

import json
from datetime import timedelta
from decimal import Decimal

import pytest
from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils import translation

from distcron_app import job
from distcron_app.forms.actions import RunNowForm
from distcron_app.forms.arguments import build_panel, merge_inputs, refuse_conflicts
from distcron_app.timetable.zones import zone
from tests.code import Code
from tests.factories import make_schedule

STORED = {"rate": 1.125, "amount": "1.500", "rates": [1.125]}


def bill(
    rate: float = 0.0,
    amount: Decimal | None = None,
    rates: list[float] | None = None,
    count: int = 0,
    wait: timedelta | None = None,
    label: str = "",
    other=None,
):
    pass


@pytest.fixture(autouse=True)
def jobs(monkeypatch):
    Code(monkeypatch)
    job(name="shop.bill", convert=True)(bill)


def posted(stored, **typed):
    values = {"job": "shop.bill", "arguments": json.dumps(stored)}
    panel = build_panel(values)
    data = QueryDict(mutable=True)
    data.update(values | panel.hidden | {each.name: each.text for each in panel.inputs})
    for name, text in typed.items():
        data[f"argument.{name}"] = text
    return data


def merged(data, language):
    with translation.override(language):
        merge_inputs(data, zone("UTC"))
    refuse_conflicts(data)
    return json.loads(data["arguments"])


@pytest.mark.parametrize("language", ["de", "id", "fr"])
@pytest.mark.parametrize(
    "typed",
    [
        *({name: "1.500"} for name in ("rate", "amount", "count", "wait", "other")),
        {"amount": "1,500"},
        {"rates": "2\r\n1.500"},
        {"wait": "1.500 s"},
    ],
)
def test_a_language_with_a_decimal_comma_refuses_it(language, typed):
    with pytest.raises(ValidationError, match=rf"{next(iter(typed))}: .* 1500 .* 1\.5\."):
        merged(posted({}, **typed), language)


def test_it_is_refused_beside_an_edit_of_the_json():
    data = posted({}, amount="1.500")
    data["arguments"] = '{"count": 2}'
    with pytest.raises(ValidationError, match="1500"):
        merged(data, "de")


@pytest.mark.parametrize(
    ("language", "typed", "changes"),
    [
        ("id", {}, {}),
        ("id", {"rates": "1.125\r\n2,5"}, {"rates": [1.125, 2.5]}),
        ("id", {"rate": "0.125", "label": "1.500"}, {"rate": 0.125, "label": "1.500"}),
        ("de", {"rate": "1.5", "amount": "1.500,00"}, {"rate": 1.5, "amount": "1500.00"}),
        ("en", {"rate": "1.500", "other": "1,500"}, {"rate": 1.5, "other": "1,500"}),
    ],
)
def test_stored_and_unambiguous_values_are_kept(language, typed, changes):
    assert merged(posted(STORED, **typed), language) == STORED | changes


@pytest.mark.django_db
def test_the_form_shows_the_refused_text_again():
    data = posted({}, amount="1.500", label="March")
    with translation.override("de"):
        form = RunNowForm(data, schedules=[make_schedule(job="shop.bill")])
        assert "Write 1500 or 1.5." in form.errors["arguments"][0]

    texts = {each.label: each.text for each in form.fields["arguments"].widget.panel().inputs}
    assert (texts["amount"], texts["label"]) == ("1.500", "March")
