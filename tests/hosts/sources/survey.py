"""Runs in a host project: opens every page, submits every form and calls every subcommand.

The lists come from the URLconf and the registries. Each request and call is rolled back, so all of
them see the same rows. ``survey()`` prints what went wrong, as JSON.
"""

import contextlib
import io
import json
import re
import shlex
import traceback
import uuid
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlencode, urljoin

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.management import CommandError, call_command
from django.test import Client
from django.urls import URLResolver, get_resolver, reverse
from shop.html import Document

from distcron_app import __version__, models
from distcron_app.clock import utc_now
from distcron_app.database.connection import atomic, connection
from distcron_app.locks import lock
from distcron_app.locks.base import named_lock_name
from distcron_app.management.cli.registry import NAMES, load_subcommand
from distcron_app.models.node_controls import NodePause
from distcron_app.operations.tokens import create_token
from distcron_app.queries.monitoring import badges

NOW = utc_now()
# For the inputs that a form leaves empty.
INPUTS = {
    "reason": "survey",
    "name": "Survey",
    "until_date": "2090-01-01",
    "until_time": "03:00",
    "first_at_date": "2026-06-01",
    "last_at_date": "2026-06-03",
    "lock": "survey",
    "timezone": "Europe/Riga",
}
ICALENDAR = b"""BEGIN:VCALENDAR
BEGIN:VEVENT
DTSTART;VALUE=DATE:%d0101
SUMMARY:New Year
END:VEVENT
END:VCALENDAR
""" % (NOW.year + 1)
NEW_SCHEDULE = {"key": "new", "job": "shop.invoice_close", "kind": "cron", "cron": "@daily"}
# Exit codes that describe the rows, not a fault.
VERDICTS = {"status": 1, "doctor": 1, "export-crontab": 3, "restart": 7}
TIME_LIMITS = {"bench": ["--seconds=0.01"], "restart": ["--timeout=0.01"]}
FAILURE = {"job": "shop.failing", "failure": "OSError", "reason": "survey"}
BULK = {"filter": {"job": "shop.invoice_close"}, "reason": "survey"}
API_BODIES = {
    **{f"api_bulk_{verb}": BULK for verb in ("retry", "cancel", "pause", "resume")},
    "api_silence": FAILURE | {"until": "2090-01-01T03:00:00Z"},
    "api_end_silence": FAILURE,
    "api_schedules": NEW_SCHEDULE | {"name": "New"},
    "api_schedule": NEW_SCHEDULE | {"key": "invoice-close", "name": "Renamed"},
    "api_backfill_schedule": {
        "reason": "survey",
        "first_at": "2026-06-01",
        "last_at": "2026-06-03",
    },
}


def ctl(*words):
    output = io.StringIO()
    call_command("schedulerctl", *words, stdout=output, stderr=output)
    return output.getvalue()


@contextlib.contextmanager
def rolled_back():
    with atomic():
        yield
        connection.set_rollback(True)


def routes(patterns, namespace=""):
    """Yield the name, the parameters and the view of every named route."""
    for each in patterns:
        if isinstance(each, URLResolver):
            prefix = f"{each.namespace}:" if each.namespace else ""
            yield from routes(each.url_patterns, namespace + prefix)
        elif each.name:
            yield namespace + each.name, list(each.pattern.regex.groupindex), each.callback


class Survey:
    def __init__(self, username):
        self.username = username
        self.problems, self.visited = [], set()
        user_model = get_user_model()
        self.user = user_model._default_manager.create(**{user_model.USERNAME_FIELD: username})
        if self.has_permissions:
            self.token = create_token(self.user, "survey", actor="tests", via="cli")[1]
        self.create_rows()

    def create_rows(self):
        """Add the objects that the routes and the examples in the help refer to."""
        job = {"job": "shop.invoice_close", "cron": "0 2 * * *"}
        for key in ("invoice-close", "mail-digest", "paused"):
            models.Schedule.objects.create(key=key, name=key, **job)
        ctl("add", "clear-sessions", "distcron.management_command", "@daily", "--arg=command=check")
        ctl("edit", "invoice-close", "--set=max_attempts=2")
        self.edit = models.AuditEntry.objects.latest("pk")
        ctl("pause", "paused", "--reason=survey", "--until=+2d")
        ctl("backfill", "mail-digest", "--from=2026-06-01", "--to=2026-06-03", "--yes")
        self.schedule = models.Schedule.objects.get(key="invoice-close")
        times = {"due_at": NOW, "started_at": NOW, "attempt": 1}
        for pk, state in {88122: "succeeded", 88123: "failed", 88124: "failed"}.items():
            self.add_run(pk, state, finished_at=NOW, fingerprint="OSError", **times)
        self.add_run(88140, "queued", key="paused", due_at=NOW + timedelta(days=1))
        ctl("silence", "88123", "--until=+1d", "--reason=survey")
        models.RunOutput.objects.create(run_id=88123, output="text")
        models.Attempt.objects.create(
            run_id=88123, number=1, fencing_token=1, reason="error", ended_at=NOW
        )
        models.Calendar.objects.create(name="Holidays")
        lease = {"started_at": NOW, "heartbeat_at": NOW, "expires_at": NOW + timedelta(hours=1)}
        for name in ("web-1", "web-2"):
            process = {"host": name, "pid": 1, "parent_id": uuid.uuid4(), "environment": ""}
            self.node = models.Node.objects.create(name=name, slots=1, **process, **lease)
        ctl("pause-node", "web-1", "--reason=survey")
        self.add_run(88141, "running", key="paused", node=self.node, owner_token="a" * 32, **times)
        document = {"schedules": [{"key": "imported", "name": "Imported", **job}]}
        Path("schedules.yaml").write_text(json.dumps(document))
        Path("backup.crontab").write_text("30 2 * * * /srv/bin/backup.sh\n")

    def add_run(self, pk, state, key="invoice-close", **values):
        schedule = models.Schedule.objects.get(key=key)
        models.Run.objects.create(pk=pk, schedule=schedule, job=schedule.job, state=state, **values)

    @contextlib.contextmanager
    def step(self, *label):
        try:
            with rolled_back():
                yield
        except Exception, SystemExit:
            self.problems.append(f"{label}: {traceback.format_exc(limit=-3)}")

    def call_subcommands(self):
        for name in NAMES:
            for example in load_subcommand(name).EXAMPLES:
                # No node is running, so there is nothing to wait for.
                example = re.sub(r"--wait|--timeout \w+", "", example)
                words = shlex.split(example.replace("project.demo.heartbeat", "shop.session"))
                self.call(name, *words, *TIME_LIMITS.get(name, []))
        self.call("pause", "invoice-close", "--reason=survey", f"--user={self.username}")

    def call(self, name, *words):
        with self.step(name, *words):
            try:
                ctl(name, *words)
            except CommandError as error:
                is_verdict = error.returncode == VERDICTS.get(name)
                lacks_source = name in ("import-celery-beat", "import-django-q")
                lacks_permissions = "has_perm()" in str(error) and not self.has_permissions
                if not (is_verdict or lacks_source or lacks_permissions):
                    raise

    @property
    def has_permissions(self):
        return hasattr(self.user, "has_perm")

    def open_pages(self, sign_in):
        self.client = Client(headers={"authorization": f"Bearer {self.token}", "if-match": "*"})
        sign_in(self.client, self.user)
        for name, parameters, view in routes(get_resolver().url_patterns):
            if "distcron" not in name or name.endswith("api_unknown"):
                continue
            for url in self.urls(name, parameters):
                held = lock("survey") if "lock" in name else contextlib.nullcontext()
                with self.step(name, url), held:
                    self.visit(name.rpartition(":")[2], url, view)
            self.visited.add(name)

    def urls(self, name, parameters):
        short = name.rpartition(":")[2]
        schedule = self.schedule
        if "resume" in short:
            schedule = models.Schedule.objects.get(key="paused")
        values = {
            "schedule_id": schedule.pk,
            "key": schedule.key,
            "entry_id": self.edit.pk,
            "backfill_id": models.Backfill.objects.get().pk,
            "run_id": 88140 if "cancel" in short else 88123,
            "node_id": self.node.pk,
            "name": "web-1" if "resume" in short else "web-2",
            "pause_id": NodePause.objects.get().pk,
            "second": int(schedule.next_run_at.timestamp()) if schedule.next_run_at else 0,
        }
        if "force_stop" in short:
            values["run_id"] = 88141
            models.Node.objects.update(version=__version__)
            models.Run.objects.filter(pk=88141).update(cancel_requested_at=NOW - timedelta(hours=1))
        if "object_id" in parameters:
            model = apps.get_model("distcron", short.split("_")[1])
            values["object_id"] = model.objects.order_by("pk")[0].pk
        if "verb" in parameters:
            from distcron_app.admin.schedule_actions import ADMIN_ACTIONS

            ids = ",".join(str(each.pk) for each in models.Schedule.objects.all())
            return [f"{reverse(name, args=[verb])}?ids={ids}" for verb in ADMIN_ACTIONS]
        url = reverse(name, kwargs={parameter: values[parameter] for parameter in parameters})
        if short in ("badge", "feed"):
            return [f"{url}?{urlencode({'sign': badges.signature(short, schedule)})}"]
        if short.endswith("_changelist") and "dashboard" not in short:
            return [url, f"{url}?q=survey"]
        if short.endswith(("_chosen", "_export")):
            return [f"{url}?id={schedule.pk}"]
        if short.endswith("_matching"):
            return [f"{url}?job={schedule.job}"]
        if short.endswith(("_job_failures", "_job_silence")):
            return [f"{url}?job={schedule.job}&failure=OSError"]
        if short in ("run_failures_again", "silence_failures", "end_silence"):
            return [f"{url}?failure=OSError"]
        if short == "release_lock":
            return [f"{url}?{urlencode({'name': named_lock_name('survey')})}"]
        return [f"{url}?at=2026-06-01+02:00" if short == "explain" else url]

    def visit(self, name, url, view):
        if name.startswith("api_"):
            return self.call_api(name, url, view.view_class)
        if name == "end_maintenance":
            ctl("maintenance", "on", "--reason=survey")
        response = self.client.get(url, follow=True)
        if response.status_code == 405:
            response = self.client.post(url, {"theme": "dark"}, follow=True)
        if response.status_code == 403 and hasattr(view, "model_admin"):
            return None  # history is read-only
        assert response.status_code == 200, response.status_code
        text = response.getvalue().decode()
        self.check_nonces(url, response, text)
        if name.endswith("_changelist"):
            return self.apply_list_actions(url, text)
        return self.submit(name, url, text)

    def check_nonces(self, url, response, text):
        if "'nonce-" in response.headers.get("Content-Security-Policy", ""):
            tags = re.findall(r"<script[^>]* src=[^>]*>|<link rel=.stylesheet[^>]*>", text)
            assert not [tag for tag in tags if "nonce=" not in tag], url

    def submit(self, name, url, text):
        """Post the page's form, and then those of its preview and confirmation pages."""
        for _page in range(3):
            forms = re.findall(r"<form[^>]*method=.post.*?</form>", text, re.DOTALL)
            forms = [form for form in forms if not re.search("logout|/display/", form[:200])]
            if not forms or (name.endswith("_change") and 'name="_save"' not in text):
                return
            form = Document(forms[0])
            data = {key: value or INPUTS.get(key, "") for key, value in form.forms[0].items()}
            data |= NEW_SCHEDULE if name == "distcron_schedule_add" else {}
            if "dates" in data:
                data["ical"] = SimpleUploadedFile("days.ics", ICALENDAR)
            for button in form.elements:
                if button.get("name") in ("agreed", "expected") and button.get("value"):
                    data[button["name"]] = button["value"]
                elif button.get("name") == "_import":
                    data["_import"] = ""
            url = urljoin(url, form.elements[0].get("action", ""))
            response = self.client.post(url, data, follow=True)
            assert response.status_code == 200, response.status_code
            text = response.content.decode()
            self.check_nonces(url, response, text)
            if response.redirect_chain:
                return
        raise AssertionError(re.findall(r"errorlist.{0,200}|dc-error.{0,200}", text) or data)

    def apply_list_actions(self, url, text):
        ids = re.findall(r'name="_selected_action" value="([^"]+)"', text)
        options = re.search(r'<select name="action".*?</select>', text, re.DOTALL)
        for action in re.findall(r'value="(\w+)"', options[0]) if options and ids else ():
            with rolled_back():
                data = {"action": action, "index": 0, "_selected_action": ids}
                assert self.client.post(url, data, follow=True).status_code == 200, action

    def call_api(self, name, url, view_class):
        body = json.dumps(API_BODIES.get(name, {"reason": "survey"}))
        for method in ("get", "post", "put", "patch", "delete"):
            if hasattr(view_class, method):
                data = {"get": "", "delete": '{"reason": "survey"}'}.get(method, body)
                with rolled_back():
                    response = self.client.generic(method.upper(), url, data, "application/json")
                is_verdict = name == "api_health" and response.status_code == 503
                assert response.status_code < 300 or is_verdict, (method, response.content)


def survey(username, sign_in=Client.force_login):
    run = Survey(username)
    run.call_subcommands()
    if run.has_permissions:
        run.open_pages(sign_in)
    print(json.dumps({"problems": run.problems, "routes": sorted(run.visited)}))
