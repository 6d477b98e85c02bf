"""Responses do not depend on the value of a secret."""

import re
import time
from itertools import zip_longest

import pytest
from django.core import signing

from distcron_app import job
from distcron_app.clock import Clock
from distcron_app.jobs.concurrency_keys import masked_key, render_key
from distcron_app.lifecycle import audit
from distcron_app.locks.base import scope_lock_name
from distcron_app.models import Attempt, AuditEntry, Backfill, Run, RunOutput, Schedule
from distcron_app.operations.roles import OPERATOR, PERMISSIONS, VIEWER
from distcron_app.operations.tokens import create_token
from distcron_app.queries.documents.backfills import serialize_backfill
from distcron_app.templatetags.distcron import masked
from distcron_app.transfer.crontab.crontab_export import as_crontab
from distcron_app.views.cache import clear_caches
from tests.factories import make_node, make_past_run, make_schedule, make_user
from tests.integration.lock_rows import hold, redis_locks
from tests.integration.schedulerctl import ctl
from tests.integration.views.backfills import start_backfill

pytestmark = pytest.mark.django_db

SECRETS = ("hunter22", "zebra-crossing-7")
# CSRF tokens, idempotency keys, row versions, times from a running clock, and ETags of those.
VOLATILE = re.compile(
    r':\w{6}:[\w-]{43}(?=")|'  # the time and signature of a signed value, but not its content
    r'name="(csrfmiddlewaretoken|idempotency_key|seen_version)" value="\w+"|\b\d+(\.\d+)? m?s\b'
    r'|"(ttl|age|ping)_ms": [\d.]+|<(meter|progress)[^>]*>|data-dc-etag="[^"]*"|"etag": \S+'
    r'|"distcron-relative">[^<]*'
)
SHOWN = re.compile(r'name="shown" value="([^"]+)"')


def without_versions(field):
    """Return what a confirmation carries, without the rows' versions."""
    subjects = signing.loads(field[1], salt="distcron.shown")
    return str({name: re.sub(r" \d+$", "", state) for name, state in subjects.items()})


@job(name="tests.copy_ledger", secret=["card"])
def copy_ledger(url: str = "db://app:default-pw@db", card: str = "", hosts: list | None = None):
    """Take secrets that are declared, inside a text, and inside a list."""


@job(name="tests.with_odd_default")
def with_odd_default(credentials: dict = {"key": b"bytes"}):  # noqa: B006
    """Have a secret default value that is not JSON."""


def arguments_with(secret):
    return {"url": f"db://app:{secret}@db", "card": secret, "hosts": [f"--password={secret}"]}


def sign_in(client, *perms):
    """Sign in to both the pages and the API."""
    user = make_user(*perms)
    client.force_login(user)
    _token, text = create_token(user, "test", actor="siti", via="cli")
    client.defaults["HTTP_AUTHORIZATION"] = f"Bearer {text}"


def read(client, urls):
    clear_caches()
    pages = {}
    for url in urls:
        response = client.get(url)
        assert response.status_code == 200, url
        pages[url] = VOLATILE.sub("", SHOWN.sub(without_versions, response.getvalue().decode()))
    return pages


def assert_same(first, second):
    differences = [
        f"{url}: {one[:300]} != {other[:300]}"
        for url in first
        for one, other in zip_longest(first[url].split("<"), second[url].split("<"), fillvalue="")
        if one != other
    ]
    if differences:
        pytest.fail("\n".join(differences[:30]))


@pytest.mark.tier("ci")
def test_pages_and_commands_are_the_same_for_two_secrets(client, frozen_clock, monkeypatch):
    # The locks page samples the latency of Redis until the monotonic clock has advanced.
    monkeypatch.setattr(Clock, "monotonic", lambda self: time.monotonic())
    sign_in(client, *PERMISSIONS[OPERATOR], "view_lock", "change_schedule")
    values = {"job": "tests.copy_ledger", "concurrency_key": "copy-{url}-{hosts}"}
    schedule = make_schedule("copy", arguments=arguments_with(SECRETS[0]), **values)
    other = make_schedule("other", **values)
    in_code = make_schedule("code", defined_in="tests.jobs", **values)
    running = make_past_run(schedule, "running", node=make_node("web-2"))
    skipped = make_past_run(other, "skipped", reason="overlap", details={"blocked_by": running.pk})
    failed = make_past_run(schedule, "failed", reason="exception", fingerprint="OSError in a.b")
    backfill = start_backfill(schedule)
    entry = audit.record(actor="siti", via="cli", verb="change", target=schedule)
    urls = [
        *(f"/cron/{page}" for page in ("", "schedules/", "runs/", "queue/", "locks/", "audit/")),
        *(f"/cron/{page}" for page in ("failures/", "runs/export.csv", "runs/export.json")),
        *(f"/cron/{page}/?q=hunter" for page in ("schedules", "runs")),
        *(f"/cron/schedules/{each.pk}/" for each in (schedule, in_code)),
        *(f"/cron/runs/{run.pk}/" for run in (running, skipped, failed)),
        *(
            f"/cron/{prefix}backfills/{backfill.pk}{end}"
            for prefix, end in (("", "/"), ("api/", ""))
        ),
        *(
            f"/cron/api/{page}"
            for page in ("schedules/copy", "runs", "locks", f"runs/{skipped.pk}")
        ),
        f"/cron/runs/{failed.pk}/again/",
        f"/cron/schedules/{schedule.pk}/run/?like={failed.pk}",
        *(f"/admin/distcron/{name}/?q=hunter" for name in ("schedule", "run", "auditentry")),
        *(f"/admin/distcron/schedule/{each.pk}/change/" for each in (schedule, in_code)),
        f"/admin/distcron/schedule/{schedule.pk}/history/",
        "/admin/distcron/schedule/export/?all=1",
        f"/admin/distcron/run/{failed.pk}/change/",
        f"/admin/distcron/auditentry/{entry.pk}/change/",
        "/admin/autocomplete/?app_label=distcron&model_name=run&field_name=schedule&term=hunter",
    ]
    commands = [("show", "code"), ("show", str(skipped.pk)), ("export",), ("audit", "--json")]
    commands += [("locks", "--json"), ("backfills", "--json")]
    seen = []
    for secret in SECRETS:
        arguments = arguments_with(secret)
        key = schedule.scope(arguments)
        Schedule.objects.update(arguments=arguments)
        Schedule.objects.filter(pk=in_code.pk).update(
            overridden={"arguments": arguments_with(f"old-{secret}")}
        )
        Run.objects.update(arguments=arguments, concurrency_key=key, checkpoint={"at": secret})
        Backfill.objects.update(arguments=arguments)
        # An entry that was written before the values were known to be secret.
        AuditEntry.objects.filter(pk=entry.pk).update(after={"arguments": arguments})
        with redis_locks() as namespace:
            name = scope_lock_name(key)
            hold(name, "a" * 32, holder="web-2", namespace=namespace, ttl_ms=3_600_000)
            output = {words: VOLATILE.sub("", ctl(*words).out) for words in commands}
            seen.append(read(client, urls) | output)

    assert_same(*seen)


@pytest.mark.tier("ci")
def test_pages_are_the_same_for_two_outputs_without_view_output(client, frozen_clock):
    sign_in(client, *PERMISSIONS[VIEWER])
    run = make_past_run(make_schedule(), "failed", reason="exception", attempt=2, error="Oops")
    RunOutput.objects.create(run=run)
    attempt = Attempt.objects.create(
        run=run, number=1, fencing_token=1, reason="exception", ended_at=run.due_at
    )
    urls = [
        *(f"/cron/{page}" for page in ("", "failures/", "runs/?q=hunter", "runs/export.json")),
        *(f"/cron/{page}" for page in (f"runs/{run.pk}/", f"api/runs/{run.pk}")),
        *(f"/admin/distcron/{name}/?q=hunter" for name in ("run", "attempt")),
        f"/admin/distcron/run/{run.pk}/change/",
        f"/admin/distcron/attempt/{attempt.pk}/change/",
    ]
    seen = []
    for secret in SECRETS:
        for model in (RunOutput, Attempt):
            model.objects.update(output=secret, traceback=secret)
        seen.append(read(client, urls))

    assert_same(*seen)


@pytest.mark.parametrize(
    ("template", "shown"),
    [
        ("copy-{url}", "copy-db://app:••••@db"),
        ("{card}/{hosts}", "••••/••••"),
        ("x" * 185 + "{url}", "••••"),
        ("copy", "copy"),
    ],
    ids=["text", "declared and hashed", "truncated", "constant"],
)
def test_a_concurrency_key_shows_neither_a_secret_nor_its_hash(template, shown):
    arguments = arguments_with("hunter22")
    key = render_key(template, "tests.copy_ledger", arguments)

    assert masked_key(key, "tests.copy_ledger", arguments) == shown


def test_a_concurrency_key_hides_the_secret_of_a_default_value():
    key = render_key("{url}", "tests.copy_ledger", {})

    assert masked_key(key, "tests.copy_ledger", {}) == "db://app:••••@db"


def test_a_default_value_without_a_json_form_does_not_break_the_key():
    assert masked_key("copy", "tests.with_odd_default", {}) == "copy"


def test_a_declared_secret_stays_masked_beside_a_removed_parameter(client):
    schedule = make_schedule(job="tests.copy_ledger")
    backfill = start_backfill(schedule)
    stale = {"card": "hunter22", "removed_from_copy_ledger": 1}
    Backfill.objects.update(arguments=stale)
    Schedule.objects.update(defined_in="tests.jobs", overridden={"arguments": stale})
    backfill.refresh_from_db()
    sign_in(client, *PERMISSIONS[VIEWER])

    pages = read(client, [backfill.get_absolute_url(), schedule.get_absolute_url()])

    assert [url for url, page in pages.items() if "hunter22" in page] == []
    assert serialize_backfill(backfill, backfill.progress())["arguments"]["card"] == "••••"


@pytest.mark.parametrize("arguments", ["db://app:hunter22@db", ["--password", "hunter22"]])
def test_arguments_that_are_not_an_object_are_masked(arguments):
    assert "hunter22" not in masked(arguments)


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("shell_command", {"argv": ["/usr/bin/mysqldump", "-phunter22"]}),
        ("shell_command", {"argv": ["/bin/sh", "-c", "psql db://app:hunter22@db"]}),
        ("management_command", {"command": "check", "args": ["--api-key", "hunter22"]}),
    ],
)
def test_a_command_with_a_secret_is_left_out_of_a_crontab(name, arguments):
    schedule = Schedule(
        key="dump", job=f"distcron.{name}", arguments=arguments, kind="cron", cron="0 2 * * *"
    )

    lines, skipped = as_crontab([schedule], manage="manage.py")

    assert "hunter22" not in "\n".join(lines)
    assert skipped == 1
