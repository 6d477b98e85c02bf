"""The HTML of a run page."""

from __future__ import annotations

from django.test import Client

from distcron_app.models import Run


def page(client: Client, of: Run) -> str:
    html = client.get(of.get_absolute_url()).text
    return " ".join(html.split())
