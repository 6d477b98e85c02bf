"""Send one request through each interface, as a user would, and say how it ended."""

import html
import re
import shlex

from django.contrib.messages import get_messages
from django.core.exceptions import PermissionDenied
from django.test import Client

from distcron_app.models import Schedule
from distcron_app.operations.tokens import create_token
from tests.integration.schedulerctl import ctl

DONE, DENIED, INVALID = "done", "denied", "invalid"
_BY_STATUS = {200: DONE, 201: DONE, 202: DONE, 302: DONE, 400: INVALID, 403: DENIED}
_MAX_PAGES = 5


def admin(user, target, fields):
    return _confirm(user, f"/admin/distcron/schedule/act/{target}", fields)


def dashboard(user, target, fields):
    return _confirm(user, f"/cron/{target}", fields)


def api(user, target, fields):
    """``target`` is a method and a path. The query of a bulk action becomes its filter."""
    method, path, query = re.fullmatch(r"(\w+) ([^?]+)\??(.*)", target).groups()
    _token, text = create_token(user, "test", actor="setup", via="cli")

    def send(body):
        return getattr(Client(), method.lower())(
            f"/cron/api/{path}",
            body,
            content_type="application/json",
            headers={"Authorization": f"Bearer {text}"},
        )

    body = fields | ({"filter": dict([query.split("=")])} if query else {})
    answer = send(body)
    while answer.json().get("cursor"):
        answer = send(body | {"cursor": answer.json()["cursor"]})
    return _BY_STATUS[answer.status_code]


def cli(user, target, fields):
    answer = ctl(*shlex.split(target), "--reason", fields["reason"], "--user", user.username)
    if "lacks the permission" in answer.error and answer.code == 5:
        return DENIED
    assert answer.code in (0, 3), answer.error
    return DONE


def python(user, target, fields):
    try:
        target(user=user, reason=fields["reason"])
    except PermissionDenied:
        return DENIED
    return DONE


INTERFACES = {each.__name__: each for each in (admin, dashboard, api, cli, python)}


def _is_denied(answer):
    """The admin names a job's permission in a message, because its 403 page cannot."""
    texts = [str(each) for each in get_messages(answer.wsgi_request)]
    return answer.status_code == 403 or any("lacks the permission" in text for text in texts)


def _confirm(user, url, fields):
    """Fill in the page and confirm each step. A refused page is posted all the same."""
    client = Client()
    client.force_login(user)
    page = client.get(url)
    if _is_denied(page):
        ids = Schedule.objects.get(key="close").pk
        forged = {"ids": ids, "confirm": "yes", "idempotency_key": "12345678"}
        assert _is_denied(client.post(url, fields | forged))
        return DENIED
    if page.status_code != 200:
        return _BY_STATUS[page.status_code]
    for _page in range(_MAX_PAGES):
        found = re.findall(
            r'<(?:input type="hidden"|button[^>]*) name="(\w+)" value="([^"]*)"', page.text
        )
        form = {name: html.unescape(value) for name, value in found if name != "change"}
        page = client.post(url, form | fields)
        if page.status_code != 200:
            return _BY_STATUS[page.status_code]
    raise AssertionError(f"{url} was not completed:\n{page.text}")
