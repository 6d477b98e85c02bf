"""The schedule admin obeys a subclass's form rules and its ``get_queryset()``."""

from datetime import UTC, datetime

import pytest
from django import forms
from django.http import QueryDict
from django.utils.http import urlencode

from distcron_app.forms.repeat import controls
from distcron_app.models import POLICY_FIELDS, Calendar, ChainLink, Schedule
from tests.compatibility.shop.forms import FIELDS, RuledForm
from tests.factories import make_schedule
from tests.integration.admin.form_data import inputs, new_schedule_data

pytestmark = [pytest.mark.django_db, pytest.mark.urls("tests.compatibility.shop.urls")]

END = datetime(2090, 3, 1, 9, tzinfo=UTC)
# Together, these show every control under "Repeats".
CHOICES = [
    *({"kind": kind} for kind, _label in controls.ALL_KINDS),
    {"kind": "interval", "interval_frequency": "period"},
    {"kind": "years", "plain_on": "weekday"},
    {"kind": "years", "plain_on": "before_end"},
]


def form_with_rules(**rules):
    return type("Form", (RuledForm,), rules)


def submit(shown, **typed):
    """Post the "Ends" inputs of a displayed form."""
    ends = inputs(f'id="schedule_form" {shown["ends"]} {shown["ends_at"]} {shown["max_runs"]}')
    return type(shown)(
        QueryDict(urlencode(new_schedule_data(timezone="UTC") | ends | typed, doseq=True))
    )


def refuse(value):
    raise forms.ValidationError("Against our rules.")


def test_a_rule_can_refuse_each_field():
    # Only the admin's form has "Runs after".
    for name in sorted(FIELDS - {"runs_after"}):
        choice = next((each for each in CHOICES if name in controls.controls_of(each)), {})
        data = QueryDict(urlencode(new_schedule_data(ends="never", **choice), doseq=True))
        assert form_with_rules(rules={name: refuse})(data).errors.get(name) == [
            "Against our rules."
        ], name


def test_the_value_that_a_rule_returns_is_saved():
    numbers = [name for name in POLICY_FIELDS if Schedule._meta.get_field(name).null]
    values = dict.fromkeys([*numbers, "max_runs", "max_attempts"], 100)
    values |= {"ends_at": END, "starts_at": END.replace(year=2080), "isolation": "own"}
    form = form_with_rules(
        rules={name: lambda _old, new=value: new for name, value in values.items()}
    )
    saved = submit(form()).save()
    assert {name: getattr(saved, name) for name in values} == values


@pytest.mark.parametrize("name", ["ends_at", "max_runs"])
@pytest.mark.parametrize("rule", ["required", "field", "form"])
def test_an_end_that_the_project_demands_is_asked_for_and_then_saved(name, rule):
    def check(form):
        if not form.cleaned_data[name]:
            form.add_error(name, "Enter it.")

    rules = {
        "required": {"required": [name]},
        "field": {"rules": {name: lambda value: value or refuse(value)}},
        "form": {"rules": {"form": check}},
    }
    refused = submit(form_with_rules(**rules[rule])())
    assert list(refused.errors) == [name]
    saved = submit(refused, ends_at_date="2090-03-01", max_runs="5").save()
    assert [each for each in ("ends_at", "max_runs") if getattr(saved, each)] == [name]


def test_never_is_not_offered_if_an_end_is_required():
    form = form_with_rules(required=["ends_at"])()
    assert list(dict(form.fields["ends"].choices)) == ["date", "either"]
    assert not submit(form, ends="never", ends_at_date="2090-03-01").is_valid()


def test_an_initial_end_is_selected_and_can_be_removed():
    form = form_with_rules(initials={"max_runs": 30, "ends_at": END.replace(tzinfo=None)})()
    kept, removed = submit(form).save(), submit(form, ends="never").save()
    assert (kept.ends_at, kept.max_runs, removed.ends_at, removed.max_runs) == (END, 30, None, None)


def test_never_clears_a_projects_widget_but_not_its_other_fields():
    fields = {"ends_at": forms.SplitDateTimeField(required=False), "ends_at_why": forms.CharField()}
    form = submit(
        form_with_rules(**fields)(), ends_at_0="2090-03-01", ends_at_1="09:00", ends_at_why="None"
    )
    assert (form.save().ends_at, form.cleaned_data["ends_at_why"]) == (None, "None")


@pytest.mark.tier("ci")
def test_the_admin_saves_an_initial_limit(admin_client, monkeypatch):
    monkeypatch.setattr(RuledForm, "initials", {"max_runs": 30})
    page = "/Ruled/distcron/schedule/add/"
    admin_client.post(page, inputs(admin_client.get(page).text) | new_schedule_data())
    assert Schedule.objects.get().max_runs == 30


@pytest.mark.tier("ci")
class TestHiddenSchedules:
    @pytest.fixture
    def page(self):
        """Return the form of "own" in the chain first → rivals-a → own → rivals-b."""
        hidden = {"owner": "rivals", "tags": "rivals-tag", "state": "paused", "state_by": "rivals"}
        hidden["calendar"] = Calendar.objects.create(name="Holidays")
        first, own = make_schedule("first"), make_schedule("own", owner="us", tags="ours")
        before, after = make_schedule("rivals-a", **hidden), make_schedule("rivals-b", **hidden)
        for schedule, follower in ((first, before), (before, own), (own, after)):
            ChainLink.objects.create(schedule=schedule, follower=follower)
        return f"/OneTeam/distcron/schedule/{own.pk}/change/"

    def test_no_page_names_or_counts_them(self, admin_client, page):
        listed = "/OneTeam/distcron/schedule/"
        calendar = f"/OneTeam/distcron/calendar/{Calendar.objects.get().pk}/change/"
        for url, shown in ((listed, "?tag=ours"), (page, "used by 2 "), (calendar, "Used by")):
            text = admin_client.get(url).text
            assert shown in text
            assert "rivals" not in text.lower()
        assert "tag=rivals" not in admin_client.get(listed, {"q": "rivals-tag"}).text

    def test_saving_keeps_their_links_and_cannot_add_one(self, admin_client, page):
        data = inputs(admin_client.get(page).text)
        for key, error in (("rivals-b", "No schedule has"), ("first", "own → first → … → own")):
            assert error in admin_client.post(page, data | {"links-0-follower": key}).text
        admin_client.post(page, data | {"links-0-follower": make_schedule("last").key})
        links = ChainLink.objects.filter(schedule__key="own")
        assert {link.follower.key for link in links} == {"last", "rivals-b"}
