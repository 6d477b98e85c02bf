"""Application code can store any key and any JSON as arguments, and the pages must work."""

import html
import io
import re
from urllib.parse import urlsplit

import pytest
from django.core.management import call_command
from django.urls import reverse

from distcron_app.operations.tokens import create_token
from tests.factories import make_run, make_schedule
from tests.integration.admin.schedule_pages import submitted_data, url
from tests.messages import has_terms

pytestmark = pytest.mark.django_db

KEYS = ["digest:42", "a/run", "", "..", "~YQ", " é 日報?#&%2F<b> ", "two\r\nlines", "987654"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("key", KEYS)
def test_the_schedule_page_and_its_links_work(admin_client, key):
    schedule = make_schedule(key=key)
    make_run(schedule=schedule)
    page = admin_client.get(schedule.get_absolute_url())
    assert page.status_code == 200
    links = set(re.findall(r'/cron/(?:badge/|feed/|\w+/\?schedule(?:_id)?=)[^"<\s)]*', page.text))
    by_page = {urlsplit(link).path.split("/")[2]: html.unescape(link) for link in sorted(links)}
    assert by_page.keys() >= {"badge", "feed", "calendar", "runs"}
    for link in [*by_page.values(), url(schedule)]:
        assert admin_client.get(link).status_code == 200, link
    assert "\nlines" not in admin_client.get(by_page["feed"]).text


@pytest.mark.tier("ci")
def test_the_api_finds_every_key(client, admin_user):
    _token, secret = create_token(admin_user, name="test", actor="test", via="cli")
    for key in KEYS:
        make_schedule(key=key)
        path = reverse("distcron:api_schedule", args=[key])
        response = client.get(path, headers={"Authorization": f"Bearer {secret}"})
        assert response.json()["schedule"]["key"] == key


@pytest.mark.parametrize("segment", ["a%00b", "~AA", "~_w", "~a"])
def test_a_key_that_cannot_be_stored_is_not_found(client, segment):
    assert client.get(f"/cron/badge/{segment}.svg").status_code == 404


@pytest.mark.tier("ci")
def test_the_admin_accepts_a_stored_key_but_requires_a_new_one_to_be_a_slug(admin_client):
    schedule = make_schedule(key="digest:42")
    assert admin_client.post(url(schedule), submitted_data(schedule, name="New")).status_code == 302
    response = admin_client.post(url(schedule), submitted_data(schedule, key="digest:43"))
    assert list(response.context["adminform"].form.errors) == ["key"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("arguments", ['{"password": "hunter22"}', [{"password": "hunter22"}], 5])
def test_arguments_that_are_not_an_object_are_explained(admin_client, arguments):
    schedule = make_schedule(arguments=arguments)
    output = io.StringIO()
    call_command("schedulerctl", "show", schedule.key, stdout=output)
    for text in (admin_client.get(schedule.get_absolute_url()).text, output.getvalue()):
        assert has_terms(text, ("must be", "JSON object"))
        assert "hunter22" not in text
    call_command("schedulerctl", "show", schedule.key, "--json", stdout=output)
    assert "hunter22" not in output.getvalue() + admin_client.get(url(schedule)).text
