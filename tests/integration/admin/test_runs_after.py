"""The "Runs after" field, and the descriptions of chained schedules."""

import re
from typing import Any

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import AuditEntry, ChainLink, Schedule
from distcron_app.queries.chains.parents import load_parents
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import LIST, submitted_data, url
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

PREVIEW = "admin:distcron_schedule_preview"
ON_SHOP = pytest.mark.urls("tests.compatibility.shop.urls")


def manual(key: str, **values: Any) -> Schedule:
    return make_schedule(key, kind="manual", cron="", **values)


def link(parent: Schedule, follower: Schedule, event: str = "succeeded") -> ChainLink:
    return ChainLink.objects.create(schedule=parent, follower=follower, event=event)


def links() -> set[tuple[str, str, str]]:
    return {each.natural_key() for each in ChainLink.objects.all()}


def export(**values: Any) -> dict[str, Any]:
    return new_schedule_data(name="Export", key="export", kind="manual") | values


def error(answer: Any) -> str:
    (text,) = answer.context["adminform"].form.errors["runs_after"]
    return text


def submit(client: Client, page: str, **values: Any) -> Any:
    return client.post(page, inputs(client.get(page).text) | values)


class TestAdding:
    @pytest.mark.parametrize("text", ["orders", "nightly IMPORT", " Nightly import (orders) "])
    def test_the_parent_is_found_by_key_name_or_label(self, admin_client, text):
        make_schedule("orders", name="Nightly import")
        assert admin_client.post(reverse(ADD), export(runs_after=text)).status_code == 302
        assert links() == {("orders", "succeeded", "export")}

    def test_both_ends_are_audited_and_the_parent_may_be_in_code(self, admin_client):
        make_schedule("orders", defined_in="shop.jobs:1")
        admin_client.post(reverse(ADD), export(runs_after="orders", runs_after_event="failed"))
        entries = AuditEntry.objects.filter(verb="change").order_by("pk")
        assert [(each.before, each.after) for each in entries] == [
            ({"links": []}, {"links": ["failed → export"]}),
            ({"after": []}, {"after": ["orders failed"]}),
        ]
        assert not ChainLink.objects.get().made_by_code

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("values", "message"),
        [
            ({"runs_after": "Import"}, "Enter one of these keys: eu, us."),
            ({"runs_after": "impo"}, "Did you mean Import (eu) or Import (us)?"),
            ({"runs_after": "Other (eu)"}, "No schedule has the name or key “Other (eu)”."),
            ({"runs_after": "a\0"}, "Null characters"),
            ({"runs_after": "eu", "runs_after_event": "x"}, "Select an outcome"),
            ({"runs_after": ["eu"] * 41}, "at most 40"),
        ],
    )
    def test_bad_input_is_explained(self, admin_client, values, message):
        for key in ("eu", "us"):
            make_schedule(key, name="Import")
        assert message in error(admin_client.post(reverse(ADD), export(**values)))
        assert not Schedule.objects.filter(key="export").exists()

    def test_the_input_is_ignored_while_its_row_is_hidden(self, admin_client):
        make_schedule("orders")
        assert (
            admin_client.post(reverse(ADD), new_schedule_data(runs_after="orders")).status_code
            == 302
        )
        assert links() == set()

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("permissions", "message"),
        [
            (["change_schedule"], "permission to run this schedule"),
            (["view_schedule", "run_schedule"], "permission to change “Orders”"),
            (["run_schedule"], "No schedule has"),
        ],
    )
    def test_the_permissions_are_those_of_the_parents_inline(self, client, permissions, message):
        make_schedule("orders")
        client.force_login(make_user("add_schedule", *permissions))
        assert message in error(client.post(reverse(ADD), export(runs_after="orders")))

    def test_a_form_outside_the_admin_has_no_such_field(self):
        assert "runs_after" not in ScheduleForm().fields


@pytest.mark.tier("ci")
class TestChanging:
    def test_each_shown_link_can_be_kept_changed_or_cleared(self, admin_client):
        follower = make_schedule("export")
        kept, _b, _c = (link(make_schedule(key), follower) for key in "abc")
        page = admin_client.get(url(follower)).text
        assert inputs(page)["runs_after"] == ["A (a)", "B (b)", "C (c)", ""]
        rows = {"runs_after": ["A (a)", "B (b)", ""], "runs_after_event": ["succeeded", "failed"]}
        admin_client.post(url(follower), inputs(page) | rows)
        assert links() == {("a", "succeeded", "export"), ("b", "failed", "export")}
        assert ChainLink.objects.filter(pk=kept.pk).exists()

    def test_links_that_changed_after_the_page_opened_stay_so(self, admin_client):
        follower = manual("export")
        first = link(make_schedule("a"), follower)
        data = inputs(admin_client.get(url(follower)).text)
        first.delete()
        link(make_schedule("b"), follower)
        assert admin_client.post(url(follower), data).status_code == 302
        assert links() == {("b", "succeeded", "export")}

    def test_links_beyond_the_shown_ones_stay(self, admin_client):
        follower = manual("export")
        for number in range(22):
            link(make_schedule(f"p{number:02}"), follower)
        submit(admin_client, url(follower), runs_after="")
        assert {parent for parent, _event, _key in links()} == {"p20", "p21"}

    def test_a_post_without_the_field_keeps_the_links(self, admin_client):
        follower = manual("export")
        link(make_schedule("a"), follower)
        assert (
            admin_client.post(url(follower), submitted_data(follower, notes="x")).status_code == 302
        )
        assert len(links()) == 1

    def test_a_reversed_chain_is_turned_around_in_one_save(self, admin_client):
        follower = manual("export")
        link(follower, make_schedule("import"))
        refused = submit(admin_client, url(follower), runs_after="import")
        assert "export → import → export" in error(refused)
        submit(admin_client, url(follower), runs_after="import", **{"links-0-DELETE": "on"})
        assert links() == {("import", "succeeded", "export")}

    def test_a_cycle_through_the_new_schedules_own_inline_is_refused(self, admin_client):
        make_schedule("import")
        values = export(runs_after="import") | {"links-0-follower": "Import"}
        refused = submit(admin_client, reverse(ADD), **values)
        assert "this schedule → import → this schedule" in error(refused)

    def test_save_as_new_copies_the_links_that_the_page_shows(self, admin_client):
        follower = make_schedule("export")
        link(make_schedule("a"), follower)
        submit(admin_client, url(follower), _saveasnew="1")
        assert links() == {("a", "succeeded", "export"), ("a", "succeeded", "export-2")}

    @ON_SHOP
    def test_hidden_parents_are_kept_and_never_named(self, admin_client):
        own, last = manual("own"), make_schedule("last")
        hidden = make_schedule("rivals-a", owner="rivals", defined_in="shop.jobs:1")
        between = make_schedule("rivals-b", owner="rivals")
        for parent, follower in ((hidden, own), (own, between), (between, last)):
            link(parent, follower)
        site, before = "/OneTeam/distcron/schedule/", links()
        page = f"{site}{own.pk}/change/"
        data = inputs(admin_client.get(page).text)
        for answer in (
            admin_client.get(site),
            admin_client.get(page),
            admin_client.post(f"{site}preview/?schedule={own.pk}", data),
        ):
            assert "After another schedule succeeds" in answer.text
            assert "rivals" not in answer.text.lower()
        for text, message in (("rivals-a", "No schedule has"), ("last", "own → … → last → own")):
            assert message in error(admin_client.post(page, data | {"runs_after": text}))
        exported = admin_client.post(
            site, {"action": "export_selected", "_selected_action": own.pk}
        )
        assert '"own"' in exported.text or "key: own" in exported.text
        assert "rivals-a" not in exported.text
        forged = {"runs_after_shown": f"{hidden.pk}:succeeded"}
        assert admin_client.post(page, data | forged).status_code == 302
        assert links() == before

    @ON_SHOP
    def test_a_subclass_without_the_field_ignores_it(self, admin_client):
        follower, parent = make_schedule("export"), make_schedule("a")
        link(parent, follower)
        page = f"/CronOnly/distcron/schedule/{follower.pk}/change/"
        posted = {"runs_after": "", "runs_after_shown": f"{parent.pk}:succeeded"}
        assert submit(admin_client, page, **posted).status_code == 302
        assert len(links()) == 1

    @ON_SHOP
    @pytest.mark.parametrize(
        "site", ["NoChains", "NoInlineInstances", "ReadOnlyChains", "FixedBillingChains"]
    )
    def test_a_subclass_that_restricts_the_inline_restricts_the_field(self, admin_client, site):
        follower = manual("export")
        parent, _other = (make_schedule(key, owner="billing") for key in "ab")
        link(parent, follower)
        page = f"/{site}/distcron/schedule/{follower.pk}/change/"
        data, has_field = inputs(admin_client.get(page).text), site == "FixedBillingChains"
        assert ("runs_after" in data) is has_field
        for rows in ([""], ["a", "b"]):
            posted = {"runs_after": rows, "runs_after_shown": f"{parent.pk}:succeeded"}
            assert admin_client.post(page, data | posted).status_code == (200 if has_field else 302)
            assert links() == {("a", "succeeded", "export")}

    @ON_SHOP
    def test_a_subclass_keeps_its_own_parents_and_runs_after(self, admin_client):
        follower = manual("export")
        link(make_schedule("a"), follower)
        for page in ("", f"{follower.pk}/change/"):
            text = admin_client.get(f"/OwnParents/distcron/schedule/{page}").text
            assert text.count("Parents: 1.") == 1

    @ON_SHOP
    def test_a_projects_formset_is_checked_and_its_hook_sees_the_saved_links(self, client):
        page = f"/OwnFormSet/distcron/schedule/{manual('a').pk}/change/"
        manual("b", job="tests.call_api", arguments={"api_key": "x"})
        for more, status in (((), 200), (["auth.view_group"], 302)):
            client.force_login(make_user("change_schedule", "run_schedule", *more))
            answer = submit(client, page, **{"links-0-follower": "b"})
            assert (answer.status_code, len(links())) == (status, len(more))
        assert answer.wsgi_request.saved_links == [ChainLink.objects.get()]

    def test_a_chain_is_reversed_from_its_follower_during_a_rename(self, admin_client):
        follower = manual("export")
        link(make_schedule("import"), follower)
        values = {"key": "first", "runs_after": "", "links-0-follower": "import"}
        answer = submit(admin_client, url(follower), **values)
        assert links() == {("first", "succeeded", "import")}
        assert "“first” has no parent left" in admin_client.get(answer.url).text


class TestDescriptions:
    @pytest.mark.parametrize(
        ("events", "words"),
        [
            ([], "Only manually"),
            (["succeeded"], "After A succeeds"),
            (["failed", "skipped"], "After A fails or B is skipped"),
            (["failed"] * 5, "After A fails, B fails, C fails or one of 2 more links fires"),
        ],
    )
    def test_a_manual_schedule_names_its_parents(self, events, words):
        follower = manual("export")
        for key, event in zip("abcde", events, strict=False):
            link(make_schedule(key), follower, event)
        load_parents([follower])
        assert follower.in_words() == words

    @pytest.mark.tier("ci")
    def test_lists_and_pages_reveal_a_reversed_chain(self, admin_client):
        first, second = manual("export"), make_schedule("import")
        link(first, second)
        lists = [admin_client.get(each).text for each in (reverse(LIST), "/cron/schedules/")]
        for schedule, words in ((first, "Only manually"), (second, ", and after Export succeeds")):
            pages = (url(schedule), schedule.get_absolute_url())
            texts = [*lists, *(admin_client.get(each).text for each in pages)]
            texts += [ctl("list", "--json").out, ctl("show", schedule.key).out]
            assert [words in text for text in texts] == [True] * 6
        assert "Only manually\n" in ctl("add", "x", first.job, "--set", "kind=manual").out

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("page", ["/admin/distcron/schedule/", "/cron/schedules/"])
    def test_lists_make_no_query_per_chained_row(self, admin_client, page):
        def count(rows: range) -> int:
            for number in rows:
                link(make_schedule(), manual(f"f{number}"))
            admin_client.get(page)
            with CaptureQueriesContext(connection) as queries:
                assert " succeeds" in admin_client.get(page).text
            return len(queries)

        assert count(range(1)) == count(range(1, 6))

    def test_the_preview_describes_the_input_and_searches_all_schedules(self, admin_client):
        Schedule.objects.bulk_create(Schedule(key=f"a{n}", name="A") for n in range(150))
        make_schedule("orders", name="Zebra <import>")
        partial = admin_client.post(reverse(PREVIEW), export(runs_after="zeb imp")).text
        options = re.findall(r'<option value="(.*?)"></option>', partial)
        assert (options[0], len(options)) == ("Zebra &lt;import&gt; (orders)", 100)
        whole = admin_client.post(reverse(PREVIEW), export(runs_after="orders")).text
        assert "After Zebra &lt;import&gt; succeeds</p>" in whole
