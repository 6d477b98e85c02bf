"""Health checks of the project's setup: Django's system checks, and the admin's registration."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.utils.translation import gettext as _

from distcron_app.conf.routes import admin_url
from distcron_app.queries.findings import OK, PROBLEM, WARNING, Finding


def run_system_checks() -> list[Finding]:
    """Run distcron's system checks, without network access, and return them as findings."""
    return list(evaluate_messages(checks.run_checks(tags=["distcron"])))


def run_deployment_checks() -> list[Finding]:
    """Run Django's security and email checks, as ``check --deploy`` does.

    The email checks, which Django has since 6.1, are only advice, because jobs run without email.
    """
    messages = checks.run_checks(tags=["security"], include_deployment_checks=True)
    findings = list(evaluate_messages(messages, code="security.checks"))
    messages = checks.run_checks(tags=["mail"], include_deployment_checks=True)
    for finding in evaluate_messages(messages):
        if finding.level != OK:
            findings.append(dataclasses.replace(finding, level=WARNING, is_advice=True))
    return findings


def evaluate_messages(
    messages: Iterable[checks.CheckMessage], code: str = "settings.checks"
) -> Iterator[Finding]:
    """Yield a finding for each unsilenced warning or error, or a single passing one."""
    shown = [
        message
        for message in messages
        if message.level >= checks.WARNING and not message.is_silenced()
    ]
    if not shown:
        yield Finding.ok(code, _("system checks passed"))
    for message in shown:
        yield Finding(
            code=message.id or code,
            level=PROBLEM if message.level >= checks.ERROR else WARNING,
            text=str(message.msg),
            fix=str(message.hint or ""),
        )


def check_admin() -> Iterator[Finding]:
    """Warn if the project uses the admin, but no site in its URLconf has any of the models."""
    has_admin = apps.is_installed("django.contrib.admin") and hasattr(settings, "ROOT_URLCONF")
    if has_admin and not admin_url("app_list", "distcron"):
        yield Finding.warning(
            "admin.registered",
            _("no admin site in the URLconf has distcron's pages"),
            consequence=_("Schedules cannot be added or edited in the browser."),
            fix=_("Call distcron_app.admin.register(site) before you use site.urls."),
        )
