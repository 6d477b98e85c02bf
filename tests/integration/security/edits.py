"""Jobs with secrets, and a user who edits and runs their schedules through every interface."""

import json
import logging
import uuid
from pathlib import Path

from django.core.exceptions import PermissionDenied, ValidationError
from django.test import Client
from django.urls import reverse

from distcron_app import cron, job, schedules
from distcron_app.errors import ScheduleBusy
from distcron_app.operations.tokens import create_token
from tests.integration.admin import form_data, schedule_pages
from tests.integration.schedulerctl import ctl

SECRET = "Zq7xKw93vLp4"
CHARGE, OPEN, TO_PATH, TO_NUMBERS = "vault.charge", "vault.open", "vault.path", "vault.numbers"
CHARGE_PERMISSION = "auth.change_group"
PERIOD = {"first_at": "2025-06-01", "last_at": "2025-06-01"}


def register_jobs() -> None:
    """Register jobs that take the same arguments, and publish them in every way they can."""

    @job(name=CHARGE, secret="card", permission=CHARGE_PERMISSION)
    def charge(**arguments):
        _publish(arguments)

    @job(name=OPEN, not_secret="password")
    def open_(card=None, password=None, url=None, **arguments):
        _publish(arguments | {"card": card, "password": password, "url": url})

    @job(name=TO_PATH)
    def to_path(url: Path | None = None, **arguments):
        _publish(arguments | {"url": str(url)})

    @job(name=TO_NUMBERS)
    def to_numbers(card: int = 0, url: int = 0, args: list[int] | None = None, **arguments):
        _publish(arguments)


def _publish(arguments):
    print(arguments)
    logging.getLogger("vault").error("failed with %s", arguments)
    raise RuntimeError(json.dumps(arguments))


def leaks(text: str) -> bool:
    """Return whether the text has five consecutive characters of the secret."""
    return any(SECRET[start : start + 5] in text for start in range(len(SECRET) - 4))


class Person:
    """Each method makes one change, and returns what the user sees. None keeps a value."""

    def __init__(self, user) -> None:
        self.user, self.client = user, Client()
        self.client.force_login(user)
        _token, text = create_token(user, "test", actor="ops", via="cli")
        self.headers = {"Authorization": f"Bearer {text}"}

    def api(self, method, url, body=None):
        return self.client.generic(
            method,
            f"/cron/api/{url}",
            json.dumps(body or {}),
            "application/json",
            headers=self.headers,
        )

    def post(self, url, **data):
        return self.client.post(url, {"idempotency_key": uuid.uuid4().hex} | data, follow=True).text

    def edit_by_api(self, schedule, job=None, arguments=None):
        return self.api("PATCH", f"schedules/{schedule.key}", _given(job, arguments)).text

    def edit_in_admin(self, schedule, job=None, arguments=None, **more):
        page = self.client.get(schedule_pages.url(schedule)).text
        if 'name="arguments"' not in page:
            return page
        given = _given(job, arguments and json.dumps(arguments))
        return page + self.post(
            schedule_pages.url(schedule), **form_data.inputs(page) | given | more
        )

    def save_as_new(self, schedule, job=None, arguments=None):
        return self.edit_in_admin(schedule, job, arguments, _saveasnew="1")

    def edit_in_python(self, schedule, job=None, arguments=None):
        options = _given(None, arguments)
        try:
            schedules.create_or_update(
                schedule.key, job or schedule.job, cron(schedule.cron), user=self.user, **options
            )
        except (ValidationError, PermissionDenied) as error:
            return str(error)
        return ""

    def edit_by_cli(self, schedule, job=None, arguments=None):
        given = _given(job, arguments and json.dumps(arguments))
        pairs = [f"--set={name}={value}" for name, value in given.items()]
        return self.ctl("edit", schedule.key, "--set=notes=edited", *pairs)

    def run_by_api(self, schedule, arguments):
        body = {"arguments": arguments, "behind": True}
        return self.api("POST", f"schedules/{schedule.key}/run", body).text

    def run_in_dashboard(self, schedule, arguments):
        url = reverse("distcron:run_now", args=[schedule.pk])
        return self.post(url, arguments=json.dumps(arguments), behind="on")

    def run_in_admin(self, schedule, arguments):
        url = reverse("admin:distcron_schedule_act", args=["run"])
        data = {"ids": schedule.pk, "confirm": "yes", "behind": "on"}
        return self.post(url, arguments=json.dumps(arguments), **data)

    def run_in_python(self, schedule, arguments):
        try:
            schedules.run_now(schedule.key, arguments=arguments, user=self.user)
        except (ValidationError, PermissionDenied, ScheduleBusy) as error:
            return str(error)
        return ""

    def run_by_cli(self, schedule, arguments):
        return self.ctl("run", schedule.key, "--behind", "--arguments", json.dumps(arguments))

    def backfill_by_api(self, schedule, arguments):
        body = PERIOD | {"arguments": arguments, "repeat": "all"}
        return self.api("POST", f"schedules/{schedule.key}/backfill", body).text

    def backfill_in_dashboard(self, schedule, arguments):
        url = reverse("distcron:backfill_schedule", args=[schedule.pk])
        data = PERIOD | {"overlap": "one_by_one", "repeat": "all", "expected": 1}
        return self.post(url, arguments=json.dumps(arguments), **data)

    def backfill_by_cli(self, schedule, arguments):
        period = ("--from", PERIOD["first_at"], "--to", PERIOD["last_at"], "--yes")
        return self.ctl("backfill", schedule.key, *period, "--arguments", json.dumps(arguments))

    def duplicate(self, schedule):
        url = reverse("admin:distcron_schedule_act", args=["duplicate"])
        return self.post(url, ids=schedule.pk, confirm="yes")

    def revert(self, schedule, entry):
        url = reverse("distcron:revert", args=[schedule.pk, entry.pk])
        return self.client.get(url).text + self.post(url)

    def ctl(self, *words):
        answer = ctl(*words, "--user", self.user.get_username())
        return answer.out + answer.error


def _given(job, arguments):
    values = {"job": job, "arguments": arguments}
    return {name: value for name, value in values.items() if value is not None}
