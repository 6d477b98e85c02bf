"""In a language without a catalogue, distcron's text is the same as on an English site."""

import pickle
import re
import subprocess
from collections import defaultdict
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib.auth.models import User
from django.db.models.signals import post_save
from django.test import Client
from django.urls import reverse
from django.utils import translation

from distcron_app import schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Notification, Run, Schedule
from distcron_app.notifications.messages import compose
from distcron_app.parsing.arguments import ambiguity
from distcron_app.queries.monitoring.badges import signature
from distcron_app.text import language
from distcron_app.text.formatting import format_approximate
from distcron_app.views.database_busy import busy_page
from distcron_app.views.page import unavailable
from distcron_app.views.pending_migration import migration_page
from project import urls
from tests.browser.seed import seed
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl
from tests.integration.visible_text import DASHBOARD, Visible
from tests.sizes import size

pytestmark = pytest.mark.django_db

urlpatterns = i18n_patterns(*urls.urlpatterns)

UNTRANSLATED = ("de", "es", "fr", "ja", "pt-br", "ar")
# Django's own text within the admin's tables and fieldsets.
ADMIN_TEXTS = (
    *("Delete?", "Lookup", "Remove from sorting", "Toggle sorting"),
    *("Add another %(model)s", "Change selected %(model)s", "View selected %(model)s"),
    *("Select this object for an action - {}", "Select all objects on this page for an action"),
)
WEEKDAYS_SENTENCE = "At 07:30, Monday to Friday"


@pytest.fixture
def reader(client: Client, settings: Any) -> Client:
    settings.LANGUAGES = [(code, code) for code in (*UNTRANSLATED, "en", "en-gb", "id")]
    client.force_login(User.objects.create_superuser("ratna"))
    return client


@pytest.fixture
def rows() -> dict[str, Any]:
    return seed(database_now() - timedelta(minutes=1))


def words(html: str) -> set[str]:
    visible = Visible()
    visible.feed(html)
    return set(re.findall(r"[^\W\d]+", " ".join(visible.texts)))


def write_catalogue(folder: Path, messages: dict[str, str]) -> str:
    messages = {"": r"Content-Type: text/plain; charset=UTF-8\n", **messages}
    source = "".join(f'msgid "{key}"\nmsgstr "{text}"\n\n' for key, text in messages.items())
    target = folder / "de/LC_MESSAGES/django.mo"
    target.parent.mkdir(parents=True)
    subprocess.run(["msgfmt", "-o", target, "-"], input=source.encode(), check=True)
    return str(folder)


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("instant_waits")  # otherwise, only one of two pages may report a delay
@pytest.mark.parametrize("code", size(["ar"], full=UNTRANSLATED))
def test_dashboard_has_only_the_words_of_the_english_one(
    code: str, reader: Client, rows: dict[str, Any]
) -> None:
    schedule = Schedule.objects.get(key="greet-team")
    names = (*DASHBOARD, "health", "latency", "audit", "notifications", "begin_maintenance")
    actions = ("run_now", "pause", "delete_schedule", "backfill_schedule", "explain")
    runs = [row for row in rows.values() if isinstance(row, Run)]
    paths = [
        *(reverse(f"distcron:{name}") for name in names),
        *(reverse(f"distcron:{name}", args=[schedule.pk]) for name in actions),
        *(row.get_absolute_url() for row in (*Schedule.objects.all(), *runs)),
        *("/cron/schedules/?fragment=live", "/cron/runs/?state=nope", "/cron/runs/987654/"),
        "/admin/distcron/dashboard/schedules/",
    ]
    # Ages move on to the next unit between two requests.
    units = {"s", "min", "h", "ms", "now", "ago", "in"}
    mixed = {}
    for path in paths:
        page = reader.get(path, headers={"Accept-Language": code})
        assert page["Content-Language"] == "en"
        assert "fragment" in path or '<html lang="en"' in page.text
        mixed[path] = words(page.text) - words(reader.get(path).text) - units
    assert {path: found for path, found in mixed.items() if found} == {}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("code", size(["de"], full=["de", "ja"]))
def test_admin_translates_only_the_text_of_django(
    code: str, reader: Client, rows: dict[str, Any]
) -> None:
    schedule = Schedule.objects.get(key="greet-team")
    models = ("schedule", "run", "node", "auditentry", "calendar", "apitoken")
    paths = [
        *(reverse(f"admin:distcron_{model}_changelist") for model in models),
        *(reverse(f"admin:distcron_{model}_add") for model in ("schedule", "calendar", "apitoken")),
        reverse("admin:distcron_schedule_change", args=[schedule.pk]),
        reverse("admin:distcron_schedule_history", args=[schedule.pk]),
        reverse("admin:distcron_run_change", args=[rows["failed"].pk]),
        reverse("admin:distcron_auditentry_change", args=[AuditEntry.objects.latest("pk").pk]),
    ]
    ours = re.compile(r"<(thead|tbody|fieldset)\b.*?</\1>", re.DOTALL)
    with translation.override(code):
        home = translation.gettext("Home")
        of_django = words(" ".join(map(translation.gettext, ADMIN_TEXTS)))
    mixed = {}
    for path in paths:
        pages = [reader.get(path, headers={"Accept-Language": each}).text for each in (code, "en")]
        assert home in pages[0]
        foreign, english = (
            "".join(found[0] for found in ours.finditer(page.partition('id="content"')[2]))
            for page in pages
        )
        mixed[path] = words(foreign) - words(english) - of_django
    assert {path: found for path, found in mixed.items() if found} == {}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("model", ["schedule", "run", "node"])
def test_a_word_in_the_projects_catalogue_does_not_translate_an_admin_list(
    model: str, reader: Client, rows: dict[str, Any], settings: Any, tmp_path: Path
) -> None:
    ordinary = ("Cart", "state", "Overdue", "duration", "reason", "failed", "version")
    settings.LOCALE_PATHS = [write_catalogue(tmp_path, dict.fromkeys(ordinary, "Fremdwort"))]
    page = reader.get(f"/admin/distcron/{model}/", headers={"Accept-Language": "de"}).text
    assert "Abmelden" in page
    assert "Fremdwort" not in page


def test_post_renders_english_errors_and_writes_in_the_sites_language(reader: Client) -> None:
    pk = make_schedule().pk
    path, heard = reverse("distcron:pause", args=[pk]), set()
    headers, data = {"Accept-Language": "de"}, {"ids": pk, "idempotency_key": "12345678"}
    refused = reader.post(path, data | {"reason": "a\0"}, headers=headers)
    assert "Null characters are not allowed." in refused.text

    def receiver(**_kwargs: Any) -> None:
        heard.add(translation.get_language())

    post_save.connect(receiver)
    try:
        reader.post(path, data | {"reason": "Inventur"}, headers=headers)
    finally:
        post_save.disconnect(receiver)
    assert heard == {"de"}


@pytest.mark.urls(__name__)
def test_links_keep_the_language_prefix(reader: Client, settings: Any) -> None:
    settings.LANGUAGES = [("de", "German"), ("fr", "French"), ("id", "Indonesian"), ("en-gb", "")]
    schedule = make_schedule()
    for code in ("de", "fr"):
        for path in ("", "health/", f"schedules/{schedule.pk}/", f"schedules/{schedule.pk}/pause/"):
            html = reader.get(f"/{code}/cron/{path}").text
            prefixes = set(re.findall(r'(?:href|action|src)="(?:http://testserver)?/(\w+)', html))
            assert prefixes - {"static"} == {code}
            assert f'href="/{code}/admin/' in html


def test_badge_is_english_if_languages_lacks_english(client: Client, settings: Any) -> None:
    settings.LANGUAGE_CODE, settings.LANGUAGES = "de", [("de", "German")]
    schedule = make_schedule()
    query = {"sign": signature("badge", schedule), "lang": "en"}
    assert "never ran" in client.get(f"/cron/badge/{schedule.key}.svg", query).text


def test_error_pages_are_english(rf: Any) -> None:
    with translation.override("de"):
        pages = [unavailable(), migration_page(), busy_page(rf.get("/"), Exception())]
    assert all('<html lang="en"' in page.text for page in pages)


@pytest.mark.parametrize("code", UNTRANSLATED)
def test_timing_is_english_in_python(code: str) -> None:
    with translation.override(code):
        assert schedules.preview("30 7 * * 1-5").description == WEEKDAYS_SENTENCE
        assert format_approximate(100 * 86_400) == "3 months"
        assert translation.get_language() == code


@pytest.mark.tier("ci")
def test_commands_and_alerts_are_english(rows: dict[str, Any], settings: Any) -> None:
    at = "2027-03-02T09:00:00+00:00"
    failure = Notification.objects.earliest("pk")
    failure.facts = defaultdict(str, failure.facts, since=at, scheduled_for=at, run=1)

    def output() -> set[str]:
        commands = (["list"], ["show", "greet-team"], ["audit"], ["next", "30 7 * 3 1-5"])
        alert = compose([failure], get_config())
        return words(" ".join([alert.text, *(ctl(*each).out for each in commands)]))

    english = output()
    assert {"Tue", "Friday", "March"} <= english
    settings.LANGUAGE_CODE = "de"
    assert output() - english - {"s", "min", "h"} == set()


def test_typed_numbers_follow_the_sites_language() -> None:
    with language.in_own_language("de"):
        assert ambiguity("Decimal", "1.500")
        assert not ambiguity("float", "0,07")


@pytest.mark.parametrize(
    ("default", "active", "expected"),
    [
        ("en-us", "en-gb", "en-gb"),
        ("de", "id-id", "id-id"),
        ("de", "fr", "en"),
        # Django falls back to the default language for distcron's sentences.
        ("id", "de", "id"),
    ],
)
def test_own_language(default: str, active: str, expected: str, settings: Any) -> None:
    settings.LANGUAGE_CODE = default
    assert language.own_language(active) == expected


def test_own_language_is_english_without_i18n(settings: Any) -> None:
    settings.USE_I18N = False
    assert language.own_language("id") == "en"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("messages", "expected"),
    [
        ({"Schedules": "Zeitpläne"}, "de"),
        ({"Cart": "Warenkorb", "Enter a time in the future.": "Bitte später."}, "de"),
        ({"Cart": "Warenkorb", "Schedules": "Fahrpläne", "Time zone": "Zeitzone"}, "en"),
        ({"Cart": "Warenkorb", "Run now": "Jetzt ausführen"}, "de"),
        ({}, "en"),
    ],
)
def test_catalogue_of_a_project_counts_if_it_is_for_distcron(
    messages: dict[str, str], expected: str, reader: Client, settings: Any, tmp_path: Path
) -> None:
    settings.LOCALE_PATHS = [write_catalogue(tmp_path, messages)]
    page = reader.get("/cron/schedules/", headers={"Accept-Language": "de"}).text
    assert f'<html lang="{expected}"' in page
    assert ("Zeitpläne" in page) == ("Zeitpläne" in messages.values())
    assert "Fahrpläne" not in page


@pytest.mark.urls(__name__)
def test_a_link_in_an_overridden_template_keeps_its_prefix(
    reader: Client, settings: Any, tmp_path: Path
) -> None:
    (tmp_path / "distcron_app").mkdir()
    (tmp_path / "distcron_app/_brand.html").write_text("""<a id="own" href="{% url 'login' %}">""")
    settings.TEMPLATES = [{**each, "DIRS": [tmp_path]} for each in settings.TEMPLATES]
    with translation.override("de"):
        page, login = reverse("distcron:overview"), reverse("login")
        assert f'<a id="own" href="{login}">' in reader.get(page).text
    assert login.startswith("/de/")


def test_an_overridden_template_keeps_the_sites_language_only_for_its_page(
    reader: Client, settings: Any, tmp_path: Path
) -> None:
    (tmp_path / "distcron_app").mkdir()
    link = """{% load i18n %}<a id="own">{% translate "Log out" %}</a>"""
    (tmp_path / "distcron_app/_brand.html").write_text(link)
    settings.TEMPLATES = [{**each, "DIRS": [tmp_path]} for each in settings.TEMPLATES]
    settings.LANGUAGE_CODE = "de"
    page = reader.get("/cron/", headers={"Accept-Language": "de"})
    assert '<a id="own">Abmelden</a>' in page.text
    assert page["Content-Language"] == "de"
    assert '<html lang="de"' in page.text
    with translation.override("de"):
        assert "Monday" in make_schedule(cron="0 9 * * mon").in_words()


@pytest.mark.parametrize(("code", "expected"), [("de", "Monday"), ("id", "Senin")])
def test_names_of_days_can_be_cached_and_stay_lazy(code: str, expected: str) -> None:
    monday = pickle.loads(pickle.dumps(language.WEEKDAYS[0]))
    with translation.override(code):
        assert str(monday) == expected
