"""API tokens in the admin are shown once and cannot escalate privileges."""

import re
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from distcron_app.models import ApiToken, AuditEntry
from distcron_app.operations.tokens import create_token
from tests.factories import make_user

pytestmark = pytest.mark.django_db

MAY = ("distcron.add_apitoken", "distcron.view_apitoken", "distcron.delete_apitoken")
ADD = "admin:distcron_apitoken_add"
LIST = "admin:distcron_apitoken_changelist"


def create_through_form(client: Client, **given: Any) -> str:
    """Create a token through the form and return the response text."""
    answer = client.post(reverse(ADD), {"name": "deploy script", "days": 90} | given)
    assert answer.status_code == 200
    assert "no-store" in answer["Cache-Control"]
    found = re.search(r"dct_[\w-]{43}", answer.text)
    assert found, answer.text
    return found[0]


def test_a_new_token_is_shown_once_and_works(client: Client) -> None:
    siti = make_user(*MAY, "distcron.view_schedule", username="siti")
    client.force_login(siti)
    text = create_through_form(client)
    answer = Client().get("/cron/api/schedules", headers={"Authorization": f"Bearer {text}"})
    assert answer.status_code == 200
    token = ApiToken.objects.get()
    assert token.expires_at is not None
    for page in (reverse(LIST), reverse("admin:distcron_apitoken_change", args=[token.pk])):
        html = client.get(page).text
        assert "deploy script" in html
        assert text not in html
    entry = AuditEntry.objects.get()
    assert (entry.actor, entry.via, entry.verb) == ("siti", "admin", "add")


def test_user_cannot_get_another_users_token(client: Client) -> None:
    root = User.objects.create_superuser("root")
    siti = make_user(*MAY, username="siti")
    create_token(root, "of the superuser", actor="root", via="cli")
    client.force_login(siti)
    assert 'name="user"' not in client.get(reverse(ADD)).text
    create_through_form(client, user=root.pk)
    assert ApiToken.objects.latest("pk").user == siti
    assert "of the superuser" not in client.get(reverse(LIST)).text


def test_a_superuser_creates_one_for_a_service_account(client: Client) -> None:
    robot = make_user(username="robot", is_staff=False)
    client.force_login(User.objects.create_superuser("root"))
    create_through_form(client, user=robot.pk, days="")
    token = ApiToken.objects.get()
    assert (token.user, token.expires_at) == (robot, None)


def test_an_unknown_user_is_reported_with_a_hint(client: Client) -> None:
    client.force_login(User.objects.create_superuser("root"))
    for typed in ("siti", "4711"):
        page = client.post(reverse(ADD), {"name": "deploy script", "user": typed})
        assert f"“{typed}”" in page.context["adminform"].form.errors["user"][0]


def test_to_delete_a_token_is_to_revoke_it(client: Client) -> None:
    siti = make_user(*MAY, username="siti")
    client.force_login(siti)
    create_through_form(client)
    token = ApiToken.objects.get()
    client.post(reverse("admin:distcron_apitoken_delete", args=[token.pk]), {"post": "yes"})
    assert not ApiToken.objects.exists()
    assert AuditEntry.objects.filter(verb="delete", actor="siti").count() == 1
