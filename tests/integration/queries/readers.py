"""Everything that shows or handles the present: each route, common filters and a node's work."""

import functools
import re
from datetime import timedelta

from django.contrib import admin
from django.test import Client

from distcron_app import urls
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.forms.filters import ScheduleFilters
from distcron_app.lifecycle.history.expired_runs import next_schedules, searches
from distcron_app.models import Node, Run, Schedule, ScheduleCounts
from distcron_app.notifications.events import find_events
from distcron_app.notifications.incidents import check_incidents
from distcron_app.operations.tokens import create_token
from distcron_app.queries.monitoring import badges
from distcron_app.testing import run_due
from distcron_app.views.cache import clear_caches
from tests.factories import make_user
from tests.integration.queries.sample_history import AWKWARD
from tests.sizes import size

# These are asked to cover the whole history.
_EXPORTS = ("runs_csv", "runs_json")
# The schedules whose pages are read. A search for runs passes most rows for "stopped" and "new".
_KEYS = size(["failing", "stopped", "new"], full=[*AWKWARD, "usual-0"])
_FILTERS = (
    *(f"/cron/runs/?state={state}" for state in Run.State.values),
    *(f"/cron/runs/?schedule=<key>&state={state}" for state in ("succeeded", "failed", "lost")),
    *(f"/cron/schedules/?state={state}" for state, _label in ScheduleFilters.STATES),
    *(f"/admin/distcron/run/?state__exact={state}" for state in ("succeeded", "failed", "lost")),
    *(f"/admin/distcron/schedule/?health={health}" for health in ("failing", "late", "never")),
    *(f"/admin/distcron/schedule/?o={column}" for column in range(1, 5)),
    "/cron/runs/?state=failed&state=lost",
    "/cron/runs/?schedule=<key>",
    "/cron/runs/?tag=usual-0",
    "/cron/runs/?node=web-1",
    "/cron/runs/?trigger=manual",
    "/cron/runs/?q=nothing",
    "/cron/runs/?sort=oldest",
    "/cron/runs/?before=<run_id>",
    "/cron/runs/?since=<recently>",
    "/cron/runs/?since=<recently>&state=failed",
    "/cron/runs/?since=<recently>&until=<now>",
    "/cron/runs/?since=<recently>&schedule=<key>",
    "/cron/schedules/?node=web-1",
    "/cron/schedules/?sort=duration",
    "/cron/schedules/<schedule_id>/?show=ran",
    "/cron/schedules/<schedule_id>/?show=skipped",
    "/cron/explain/?schedule=<key>&at=<recently>",
    "/cron/failures/?days=1",
    "/cron/timeline/?by=schedule",
    "/cron/timeline/?by=schedule&zoom=24h",
    "/cron/timeline/?zoom=24h",
    "/cron/api/runs?state=failed",
    "/cron/api/runs?schedule=<key>",
    "/cron/badge/<key>.svg?sign=<sign>",
    "/admin/",
    "/admin/distcron/run/?schedule__id__exact=<schedule_id>",
    "/admin/distcron/run/?schedule__id__exact=<schedule_id>&state__in=failed,lost",
    "/admin/distcron/run/?reason__exact=timeout",
    "/admin/distcron/run/<run_id>/change/",
    "/admin/distcron/schedule/<schedule_id>/change/",
    "/admin/distcron/schedule/<schedule_id>/history/",
)


def readers():
    """Return functions without arguments, by name. A page's name is its URL, with keys for ids."""
    user = make_user(is_superuser=True)
    _row, token = create_token(user, "test", actor="ops", via="cli")
    client = Client(headers={"Authorization": f"Bearer {token}"})
    client.force_login(user)

    def get(url):
        clear_caches()
        assert client.get(url).status_code not in (401, 403, 500), url

    def scrape_again():
        get("/cron/metrics")
        ScheduleCounts.objects.update(until=database_now() - timedelta(minutes=1))
        get("/cron/metrics")

    pages = {name: functools.partial(get, url) for name, url in _urls()}
    return pages | {"second scrape": scrape_again, "node": _work_as_node}


def _urls():
    routes = [f"/cron/{each.pattern}" for each in urls.urlpatterns if each.name not in _EXPORTS]
    models = [model._meta for model in admin.site._registry if model._meta.app_label == "distcron"]
    patterns = [*routes, *(f"/admin/distcron/{meta.model_name}/" for meta in models), *_FILTERS]
    now = database_now()
    for schedule in Schedule.objects.filter(key__in=_KEYS):
        values = {
            "key": schedule.key,
            "schedule_id": schedule.pk,
            "run_id": (schedule.runs.first() or Run.objects.first()).pk,
            "node_id": Node.objects.earliest("name").pk,
            "sign": badges.signature("badge", schedule),
            "now": f"{now:%Y-%m-%dT%H:%M}Z",
            "recently": f"{now - timedelta(hours=6):%Y-%m-%dT%H:%M}Z",
            **dict.fromkeys(("backfill_id", "entry_id", "second", "rest", "pause_id", "name"), 1),
        }
        for pattern in patterns:
            url = re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", pattern)
            name = re.sub(r"{(key|schedule_id|run_id)}", schedule.key, url)
            yield name, url.format(**values)


def _work_as_node():
    config, now = get_config(), database_now()
    Schedule.objects.update(auto_pause_after=5, alert_after=3, start_deadline_seconds=600)
    check_incidents(config)
    find_events(config, now - timedelta(minutes=1), now)
    for search in searches(next_schedules(0)[0]):
        search.find(10)
    run_due(timedelta(days=1), only=AWKWARD)
