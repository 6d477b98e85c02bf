"""The locks page in a real Chromium: a live holder, a stuck lock, and a forced release."""

from collections.abc import Iterator
from typing import Any

import pytest

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Run, Schedule
from tests.browser.conftest import LOOKS, SignIn
from tests.browser.tables import row
from tests.integration.lock_rows import hold, is_held, redis_locks, remove_ttl

pytestmark = pytest.mark.django_db(transaction=True)

TOKEN = "a" * 32


@pytest.fixture
def locked(rows: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the sample data, with a live node's lock, a dead node's lock and a stuck lock."""
    report = rows["running"].schedule
    Schedule.objects.filter(pk=report.pk).update(fencing_token=4711)
    with redis_locks() as namespace:
        hold(f"schedule:{report.pk}", TOKEN, holder="web-1", namespace=namespace)
        hold(f"schedule:{rows['paused'].pk}", "b" * 32, holder="web-4", namespace=namespace)
        hold("name:monthly export 🦜", "c" * 32, holder="web-2", namespace=namespace)
        hold("name:orphan", "d" * 32, holder="", namespace=namespace)
        remove_ttl("name:orphan", namespace)
        yield rows


def test_user_views_and_releases_locks(sign_in: SignIn, locked: dict[str, Any]) -> None:
    running: Run = locked["running"]
    page = sign_in().new_page()
    page.goto("/cron/locks/")
    assert "healthy" in row(page, "Nightly report").inner_text()
    assert "web-1" in row(page, "Nightly report").inner_text()
    assert "expiring" in row(page, "Legacy sync").inner_text()
    assert "dead" in row(page, "Legacy sync").inner_text()
    assert "stuck" in row(page, "orphan").inner_text()

    row(page, "Nightly report").get_by_role("link", name="Force release…").click()
    page.get_by_text("Node web-1 is alive and will lose the lock").wait_for()
    page.get_by_label("Lock name").fill("mail-digest")
    page.get_by_label("Reason").fill("node hangs")
    page.get_by_role("button", name="Force release").click()
    page.get_by_text("“mail-digest” does not match the lock name.").wait_for()
    assert page.get_by_label("Reason").input_value() == "node hangs"
    assert is_held(f"schedule:{running.schedule_id}")

    page.get_by_label("Lock name").fill("nightly-report")
    page.get_by_label("Reason").fill("")
    # The browser validates the missing field and does not submit the form.
    page.get_by_role("button", name="Force release").click()
    assert page.get_by_label("Reason").evaluate("each => each.validity.valueMissing") is True
    assert is_held(f"schedule:{running.schedule_id}")

    page.get_by_label("Reason").fill("node hangs")
    page.get_by_role("button", name="Force release").dblclick()
    page.get_by_text("The fencing token is 4712.").wait_for()
    assert not is_held(f"schedule:{running.schedule_id}")
    assert Schedule.objects.get(pk=running.schedule_id).fencing_token == 4712
    assert AuditEntry.objects.filter(verb="release_lock").count() == 1

    report_late(running)
    page.goto(running.get_absolute_url())
    page.get_by_text("lock was released manually").first.wait_for()
    page.get_by_text("result was ignored").wait_for()

    page.goto("/cron/locks/")
    row(page, "orphan").get_by_role("link", name="Force release…").click()
    page.get_by_label("Lock name").fill("orphan")
    page.get_by_label("Reason").fill("left by a foreign hand")
    page.get_by_role("button", name="Force release").click()
    page.get_by_text("“name:orphan”: The lock is released.").wait_for()
    assert row(page, "orphan").count() == 0


def report_late(running: Run) -> None:
    """Report the job's outcome from the node that lost the lock."""
    lifecycle.finish(
        [
            lifecycle.Finished(
                run_id=running.pk,
                fencing_token=running.fencing_token,
                owner_token=running.owner_token,
                state="succeeded",
                finished_at=database_now(),
            )
        ]
    )


@pytest.mark.parametrize("look", LOOKS)
def test_locks_are_readable_and_fit(
    sign_in: SignIn, locked: dict[str, Any], look: dict[str, Any]
) -> None:
    page = sign_in(**look).new_page()
    name = f"schedule%3A{locked['running'].schedule_id}"
    for path in ("/cron/locks/", f"/cron/locks/release/?name={name}"):
        answer = page.goto(path)
        assert answer is not None
        assert answer.status == 200, path
