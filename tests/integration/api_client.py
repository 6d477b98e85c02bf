"""A client of the HTTP API, with a token of its own."""

import json

from django.test import Client

from distcron_app.operations.tokens import create_token


def client_for(owner):
    _token, text = create_token(owner, "test", actor="ops", via="cli")

    def send(line, body=None, status=200, headers=None, environ=None):
        method, url = line.split()
        client = Client(enforce_csrf_checks=True, raise_request_exception=status != 500)
        response = client.generic(
            method,
            f"/cron/api/{url}",
            body if isinstance(body, str | bytes) else json.dumps(body or {}),
            "application/json",
            headers={"Authorization": f"Bearer {text}", **(headers or {})},
            **(environ or {}),
        )
        assert status in (None, response.status_code), response.text
        return response.json()

    return send
