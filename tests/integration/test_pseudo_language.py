"""All text in pages and commands goes through gettext.

Pseudo-localization replaces the letters of every message, so any plain word was never translated.
Unlike a list of English words, this also finds words that Indonesian shares.
"""

import re
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import Run, Schedule
from tests.browser.seed import seed
from tests.integration.schedulerctl import ctl
from tests.integration.visible_text import DASHBOARD, Visible, rows_and_names
from tests.pseudo import use_pseudo_language

pytestmark = pytest.mark.django_db

# Names of users, programs, errors, zones and languages, and values from the test data.
NAMES = frozenset(
    re.findall(
        r"\w+",
        """
        API HTTP Bahasa Indonesia ratna siti distcron redis SQLite UTC WIB EET EST standard default
        monthly billing Finance Bank Hubungi bagian keuangan tutup pukul team name language false
        EEST EDT ConnectionError MailError nope error pager Redis cron
        """,
    )
)
# Words that appear only on these databases: their names, a lock level and a lock backend.
NAMES_BY_VENDOR = {
    "postgresql": {"PostgreSQL", "critical", "database"},
    "mysql": {"MariaDB", "MySQL", "critical", "database"},
}


@pytest.fixture
def pseudo(monkeypatch: pytest.MonkeyPatch) -> None:
    use_pseudo_language(monkeypatch)


def plain_words(text: str) -> set[str]:
    """Return the untranslated words, except names and test data."""
    prose = rows_and_names.sub(" ", text)
    names = NAMES | NAMES_BY_VENDOR.get(connection.vendor, set())
    return set(re.findall(r"\b[A-Za-z]{3,}\b", prose)) - names


def plain_on(page: Any) -> set[str]:
    visible = Visible()
    visible.feed(page.text)
    return plain_words("\n".join(visible.texts))


@pytest.fixture
def rows() -> dict[str, Any]:
    return seed((database_now() - timedelta(minutes=1)).replace(second=30))


@pytest.fixture
def reader(client: Client) -> Client:
    client.force_login(User.objects.create_superuser("ratna"))
    return client


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("pseudo")
def test_every_word_of_the_dashboard_is_from_a_catalogue(
    reader: Client, rows: dict[str, Any]
) -> None:
    runs = (row for row in rows.values() if isinstance(row, Run))
    addresses = [
        *(reverse(f"distcron:{name}") for name in (*DASHBOARD, "health", "latency", "audit")),
        *(row.get_absolute_url() for row in (*Schedule.objects.all(), *runs)),
        "/cron/explain/?schedule=greet-team&at=2027-03-12T06:00",
        "/cron/schedules/chosen/pause/?all=yes",
    ]
    assert len(addresses) > 20
    found = {address: plain_on(reader.get(address)) for address in addresses}
    assert {address: words for address, words in found.items() if words} == {}


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("pseudo")
def test_every_word_of_the_admin_is_from_a_catalogue(reader: Client, rows: dict[str, Any]) -> None:
    for model in ("schedule", "run", "node", "auditentry"):
        assert plain_on(reader.get(reverse(f"admin:distcron_{model}_changelist"))) == set()


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("pseudo")
@pytest.mark.parametrize(
    "words",
    [
        *(["list"], ["status"], ["nodes", "--wide"], ["show", "greet-team"], ["show", "95"]),
        *(["failures"], ["audit"], ["forecast"], ["locks"], ["doctor"], ["tail", "-n", "3"]),
        *(["next", "0 0 13 * 5"], ["explain", "greet-team", "--at", "2027-03-12T09:00"]),
        *(["run", "nope"], ["prune", "--dry-run"], ["backfills"], ["backfills", "--all"]),
    ],
    ids=" ".join,
)
def test_every_word_of_the_command_is_from_a_catalogue(
    words: list[str], rows: dict[str, Any]
) -> None:
    answer = ctl(*words)
    assert plain_words(f"{answer.out}\n{answer.error}") == set()


@pytest.mark.tier("ci")
def test_a_page_in_plain_letters_is_recognised_as_such(
    reader: Client, rows: dict[str, Any]
) -> None:
    assert len(plain_on(reader.get(reverse("distcron:overview")))) > 20
