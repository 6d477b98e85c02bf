"""System checks for the Content Security Policy, job permissions, SQLite and time zones."""

import re
from types import MappingProxyType
from typing import Any

import pytest

from distcron_app.checks import settings as checks
from distcron_app.jobs import registry
from distcron_app.jobs.registry import job

SELF = "'self'"


@pytest.mark.parametrize(
    ("policy", "refused"),
    [
        ({}, ""),
        ({"default-src": [SELF]}, ""),
        ({"default-src": ["'none'"], "script-src": [SELF], "style-src": [SELF]}, "connect-src"),
        ({"default-src": [SELF], "script-src": ["https://cdn.example"]}, "script-src"),
        ({"img-src": ["'none'"]}, ""),
    ],
)
def test_csp_directive_that_blocks_same_origin_resources_is_reported(
    settings: Any, policy: dict[str, Any], refused: str
) -> None:
    settings.SECURE_CSP = policy
    settings.CONTENT_SECURITY_POLICY = None
    in_django = [message.msg for message in checks.check_content_security_policy(None)]
    settings.SECURE_CSP = None
    settings.CONTENT_SECURITY_POLICY = {"DIRECTIVES": MappingProxyType(policy)}
    assert [message.msg for message in checks.check_content_security_policy(None)] == in_django
    named = [re.findall(r"\w+-src", message) for message in in_django]
    assert named == ([[refused]] if refused else [])


def test_a_job_with_an_unknown_permission_is_named(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registry, "_jobs", {})

    @job(name="shop.pay", permission="shop.pay_invoice")
    def pay() -> None:
        """Pay."""

    @job(name="shop.look", permission="distcron.run_schedule")
    def look() -> None:
        """Look."""

    (found,) = checks.check_job_permissions(None)
    assert "'shop.pay'" in found.msg and "'shop.pay_invoice'" in found.msg


def test_a_project_with_naive_times_is_not_told_to_change_them(settings: Any) -> None:
    settings.USE_TZ = False
    (warning,) = checks.check_time_zone(None)
    assert "USE_TZ" not in warning.hint
    assert f"'{warning.id}' to SILENCED_SYSTEM_CHECKS" in warning.hint
