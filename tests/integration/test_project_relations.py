"""Every way to delete a row applies the ``on_delete`` of the project's relations to it."""

import pickle
from datetime import date

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.admin.sites import all_sites
from django.contrib.auth.models import Permission
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.core import serializers
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import connection, models, transaction
from django.db.models.signals import post_delete, pre_delete
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import clear_url_caches, include, path

from distcron_app import lifecycle, schedules
from distcron_app.admin import ScheduleAdmin
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.history import expired_runs, partition_pruning
from distcron_app.models import (
    ApiToken,
    Attempt,
    AuditEntry,
    Backfill,
    Calendar,
    CalendarEntry,
    Node,
    Notification,
    Run,
    RunDay,
    Schedule,
    relations,
)
from distcron_app.notifications.outbox import prune_notifications
from distcron_app.operations.tokens import create_token
from distcron_app.scheduler.housekeeping import pruner
from tests.clock import ManualClock, days_ago
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.api_client import client_for
from tests.integration.lifecycle.history import fill_history
from tests.integration.partitioned import partition_as_if_earlier
from tests.integration.schedulerctl import ctl
from tests.integration.stored_schedules import schedule_keys

pytestmark = pytest.mark.django_db(transaction=True)

urlpatterns = []


def protect_paid(collector, field, rows, using):
    handler = models.PROTECT if any(row.name == "paid" for row in rows) else models.CASCADE
    handler(collector, field, rows, using)


def handlers(*names):
    """Return those of the handlers that this version of Django has."""
    known = vars(models) | {"SET": models.SET(None), "custom": protect_paid}
    return [pytest.param(known[name], id=name) for name in names if name in known]


PROTECTING = handlers("PROTECT", "RESTRICT", "DO_NOTHING", "custom")
CASCADING = handlers("CASCADE", "DB_CASCADE")
CLEARING = handlers("SET_NULL", "SET_DEFAULT", "SET", "DB_SET_NULL")


class Project:
    """Models of a project, with tables, that exist during one test."""

    def __init__(self):
        self.models = []

    def model(self, name, base=models.Model, meta=None, **fields):
        if base is models.Model:
            fields |= {"name": models.CharField(max_length=20), "__str__": lambda row: row.name}
        options = type("Meta", (), {"app_label": "tests", **(meta or {})})
        model = type(name, (base,), {"__module__": __name__, "Meta": options, **fields})
        if model._meta.managed and not model._meta.proxy:
            with connection.schema_editor() as editor:
                editor.create_model(model)
        self.models.append(model)
        return model

    def invoice(self, target, on_delete, *, to=None, name="paid", **options):
        """Return a row that refers to ``target`` through a hidden relation."""
        key = models.ForeignKey(
            to or type(target), on_delete, null=True, default=None, related_name="+", **options
        )
        return self.model("Invoice", target=key).objects.create(name=name, target_id=target.pk)

    def remove(self):
        for model in reversed(self.models):
            if model._meta.managed and not model._meta.proxy:
                with connection.schema_editor() as editor:
                    editor.delete_model(model)
        apps.all_models["tests"].clear()
        apps.clear_cache()
        ContentType.objects.clear_cache()


@pytest.fixture
def project():
    project = Project()
    yield project
    project.remove()


def exists(row):
    return type(row)._base_manager.filter(pk=row.pk).exists()


def deleter(*, of=None):
    """Return a user who may delete schedules, and rows of the project's model ``of``."""
    user = make_user("view_dashboard", "view_schedule", "delete_schedule")
    if of:
        kind = ContentType.objects.get_for_model(of)
        codename = f"delete_{of._meta.model_name}"
        user.user_permissions.add(Permission.objects.create(content_type=kind, codename=codename))
    return user


def browser(user):
    client = Client()
    client.force_login(user)
    return client


def confirm(client, url, *selected):
    ids = ",".join(str(each.pk) for each in selected)
    data = {"ids": ids, "confirm": "yes", "reason": "old", "idempotency_key": f"the-key-{ids}"}
    return client.post(url, data, follow=True)


def by_admin(user, schedule):
    return confirm(browser(user), "/admin/distcron/schedule/act/delete/", schedule).text


def by_dashboard(user, schedule):
    return confirm(browser(user), f"/cron/schedules/{schedule.pk}/delete/", schedule).text


def by_api(user, schedule):
    _token, text = create_token(user, "test", actor="ops", via="cli")
    url = f"/cron/api/schedules/{schedule.key}?reason=old"
    return Client().delete(url, headers={"Authorization": f"Bearer {text}"}).text


def by_cli(user, schedule):
    return ctl("delete", schedule.key, "--reason=old", "--yes", f"--user={user.username}").error


def by_python(user, schedule):
    try:
        return str(schedules.delete(schedule.key, reason="old", user=user))
    except (ValidationError, PermissionDenied) as error:
        return str(error)


def by_apply(user, schedule):
    try:
        return str(schedules.apply([], remove_others=schedule.key, user=user))
    except PermissionDenied as error:
        return str(error)


INTERFACES = [by_admin, by_dashboard, by_api, by_cli, by_python]


@pytest.mark.tier("ci")
class TestSchedules:
    @pytest.mark.parametrize("on_delete", PROTECTING)
    def test_a_protected_one_stays_with_a_message(self, project, on_delete):
        schedule, user = make_schedule("close"), make_user(is_superuser=True)
        project.invoice(schedule, on_delete)
        for delete in INTERFACES:
            assert "Invoices (1): paid" in delete(user, schedule), delete
        assert schedule_keys() == {"close"}
        assert not AuditEntry.objects.filter(verb="delete").exists()

    @pytest.mark.parametrize("format", ["json", "xml"])
    @pytest.mark.parametrize("foreign", [False, True])
    def test_a_many_to_many_link_survives_a_natural_dump(self, project, format, foreign):
        schedule = make_schedule("close")
        note = project.model("Note", schedules=models.ManyToManyField(Schedule)).objects.create()
        note.schedules.add(schedule)
        natural = {"use_natural_primary_keys": True, "use_natural_foreign_keys": foreign}
        text = serializers.serialize(format, [note], **natural)
        note.schedules.clear()
        for loaded in serializers.deserialize(format, text):
            loaded.save()
        assert note.schedules.get() == schedule

    def test_a_receiver_can_remove_a_do_nothing_reference(self, project):
        invoice = project.invoice(make_schedule("close"), models.DO_NOTHING)

        def remove(**_):
            invoice.delete()

        pre_delete.connect(remove, sender=Schedule)
        try:
            by_dashboard(make_user(is_superuser=True), Schedule.objects.get())
        finally:
            pre_delete.disconnect(remove, sender=Schedule)
        assert schedule_keys() == set()

    @pytest.mark.every_database
    def test_an_unrelated_receiver_does_not_hide_a_refusal(self, project):
        schedule, user = make_schedule("close"), make_user(is_superuser=True)
        invoice = project.invoice(schedule, models.DO_NOTHING)

        def ignore(**_):
            pass

        post_delete.connect(ignore)
        try:
            url = "/admin/distcron/schedule/act/delete/"
            confirm(browser(user), url, schedule, make_schedule("free"))
            for delete in INTERFACES:
                assert "Invoices (1): paid" in delete(user, schedule), delete
            with pytest.raises(models.ProtectedError) as caught:
                schedules.delete("close", reason="old")
        finally:
            post_delete.disconnect(ignore)
        assert caught.value.protected_objects == {invoice}
        assert schedule_keys() == {"close"}
        assert AuditEntry.objects.filter(verb="delete").count() == 1

    @pytest.mark.parametrize("delete", [by_python, by_apply])
    def test_the_callers_transaction_can_remove_a_do_nothing_reference(self, project, delete):
        schedule = make_schedule("close")
        invoice = project.invoice(schedule, models.DO_NOTHING)
        with transaction.atomic():
            delete(None, schedule)
            invoice.delete()
        assert exists(schedule) is not connection.features.can_defer_constraint_checks

    @pytest.mark.parametrize("on_delete", CASCADING)
    def test_a_cascade_needs_the_permission_of_the_related_model(self, project, on_delete):
        schedule = make_schedule("close")
        model = type(project.invoice(schedule, on_delete))
        allowed, other = deleter(of=model), deleter()
        for number, delete in enumerate([*INTERFACES, by_apply]):
            schedule = make_schedule(f"old-{number}")
            invoice = model.objects.create(target=schedule)
            assert "delete_invoice" in delete(other, schedule), delete
            assert exists(schedule)
            delete(allowed, schedule)
            assert (exists(schedule), exists(invoice)) == (False, False), delete

    @pytest.mark.parametrize("on_delete", CLEARING)
    def test_clearing_a_reference_needs_no_permission(self, project, on_delete):
        schedule = make_schedule("close")
        invoice = project.invoice(schedule, on_delete)
        assert schedules.delete("close", reason="old", user=deleter())
        invoice.refresh_from_db()
        assert invoice.target_id is None

    def test_confirmations_list_related_rows_as_text(self, project):
        schedule, client = make_schedule("close"), browser(make_user(is_superuser=True))
        project.invoice(schedule, models.CASCADE, name="<b>May")
        for url in (
            f"/admin/distcron/schedule/{schedule.pk}/delete/",
            f"/cron/schedules/{schedule.pk}/delete/",
        ):
            assert "Invoices (1): &lt;b&gt;May" in client.get(url, follow=True).text
        assert "Invoices (1): <b>May" in ctl("delete", "close", "--reason=x", "--dry-run").out

    def test_confirmations_do_not_offer_to_delete_a_protected_one(self, project):
        schedule, client = make_schedule("close"), browser(make_user(is_superuser=True))
        project.invoice(schedule, models.PROTECT)
        for url in (
            f"/admin/distcron/schedule/{schedule.pk}/delete/",
            f"/cron/schedules/{schedule.pk}/delete/",
        ):
            page = client.get(url, follow=True).text
            assert "Invoices (1): paid" in page
            assert 'name="reason"' not in page

    def test_a_protected_one_does_not_stop_the_others(self, project):
        kept, user = make_schedule("d-kept"), make_user(is_superuser=True)
        project.invoice(kept, models.PROTECT)
        confirm(browser(user), "/admin/distcron/schedule/act/delete/", kept, make_schedule("d-1"))
        assert schedule_keys() == {"d-kept"}
        make_schedule("d-2")
        for flag in ("--dry-run", "--yes"):
            answer = ctl("delete", "d-kept", "d-2", "--reason=old", "--json", flag)
            assert (answer.code, answer.data["deleted"]) == (3, ["d-2"])
            assert answer.data["protected"] == ["d-kept"]
        assert ctl("delete", "d-kept", "--reason=old", "--yes").code == 5
        make_schedule("d-3")
        for dry_run in (True, False):
            changes = schedules.apply([], remove_others="d-", dry_run=dry_run)
            assert changes == schedules.Changes(removed=("d-3",), protected=("d-kept",))
        assert schedule_keys() == {"d-kept"}

    def test_errors_of_the_apis(self, project):
        invoice = project.invoice(make_schedule("close"), models.PROTECT)
        api = client_for(make_user(is_superuser=True))
        assert api("DELETE schedules/close?reason=old", status=409)["code"] == "protected"
        with pytest.raises(models.ProtectedError) as caught:
            schedules.delete("close", reason="old")
        assert caught.value.protected_objects == {invoice}
        assert caught.value.error_dict["key"][0].code == "protected"
        assert pickle.loads(pickle.dumps(caught.value)) == caught.value

    def test_a_dry_run_needs_the_same_permissions(self, project):
        project.invoice(make_schedule("close"), models.CASCADE)
        with pytest.raises(PermissionDenied):
            schedules.apply([], remove_others="close", dry_run=True, user=deleter())

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("on_delete", "is_permitted"),
        [(models.CASCADE, True), (models.CASCADE, False), (models.PROTECT, True)],
    )
    def test_a_relation_is_read_once_for_a_batch(self, project, on_delete, is_permitted):
        invoice = type(project.invoice(make_schedule(), on_delete))
        client, counts = browser(deleter(of=is_permitted and invoice)), []
        url = "/admin/distcron/schedule/act/delete/"
        for count in (2, 5):
            selected = [make_schedule() for _ in range(count)]
            invoice.objects.bulk_create(invoice(target=each) for each in selected)
            with CaptureQueriesContext(connection) as queries:
                client.get(url, {"ids": ",".join(str(each.pk) for each in selected)})
                confirm(client, url, *selected)
            counts.append(sum("tests_invoice" in each["sql"] for each in queries))
            assert exists(selected[0]) != (is_permitted and on_delete is models.CASCADE)
        assert counts[0] == counts[1] > 0

    def test_the_admin_of_a_related_model_can_refuse(self, project, settings):
        class ReadOnly(admin.ModelAdmin):
            def has_delete_permission(self, request, obj=None):
                return False

        schedule, site = make_schedule("close"), admin.AdminSite()
        all_sites.discard(site)
        site.register(type(project.invoice(schedule, models.CASCADE)), ReadOnly)
        site.register(Schedule, ScheduleAdmin)
        urlpatterns[:] = [path("admin/", site.urls), path("", include("project.urls"))]
        settings.ROOT_URLCONF = __name__
        clear_url_caches()
        assert "may not delete its invoices" in by_admin(make_user(is_superuser=True), schedule)
        assert exists(schedule)


class TestKindsOfRelation:
    def related(self, row):
        found = relations.related_rows(type(row), [row.pk]).get(row.pk)
        return found and tuple(
            sorted(model.__name__ for model, _pk in rows)
            for rows in (found.deleted, found.protecting)
        )

    def test_proxy_child_one_to_one_and_many_to_many(self, project):
        schedule = make_schedule("close")
        proxy = project.model("Report", Schedule, {"proxy": True})
        project.invoice(schedule, models.CASCADE, to=proxy)
        by_key = models.OneToOneField(Schedule, models.CASCADE, to_field="key")
        project.model("Profile", schedule=by_key).objects.create(schedule=schedule)
        team = project.model("Team", schedules=models.ManyToManyField(Schedule)).objects.create()
        team.schedules.add(schedule)
        project.model("Digest", Schedule)(schedule_ptr=schedule).save_base(raw=True)
        assert self.related(schedule) == (["Digest", "Invoice", "Profile", "Team_schedules"], [])
        assert schedules.delete("close", reason="old")
        assert not team.schedules.exists()

    def test_a_many_to_many_row_needs_no_permission(self, project):
        team = project.model("Team", schedules=models.ManyToManyField(Schedule)).objects.create()
        team.schedules.add(make_schedule("close"))
        assert schedules.delete("close", reason="old", user=deleter())

    def test_protection_behind_cascades_with_a_cycle_and_a_generic_relation(self, project):
        schedule = make_schedule()
        tag = project.model(
            "Tag",
            content_type=models.ForeignKey(ContentType, models.CASCADE),
            object_id=models.CharField(max_length=20),
            content_object=GenericForeignKey(),
        )
        note = project.model(
            "Note",
            schedule=models.ForeignKey(Schedule, models.CASCADE, null=True),
            parent=models.ForeignKey("self", models.CASCADE, null=True),
            tags=GenericRelation(tag),
        )
        first = note.objects.create(schedule=schedule)
        first.parent = note.objects.create(parent=first)
        first.save()
        project.invoice(first.parent.tags.create(), models.PROTECT)
        assert self.related(schedule) == (["Note", "Note", "Tag"], ["Invoice"])

    def test_restrict_yields_to_a_cascade_from_the_same_row(self, project):
        own, other = make_schedule(), make_schedule()
        model = project.model(
            "Invoice",
            owner=models.ForeignKey(Schedule, models.CASCADE, related_name="+"),
            source=models.ForeignKey(Schedule, models.RESTRICT, related_name="+"),
        )
        model.objects.create(owner=own, source=own)
        model.objects.create(owner=own, source=other)
        assert relations.protected_ids(Schedule, [own.pk, other.pk]) == {other.pk}

    def test_a_custom_handler_decides_for_each_row(self, project):
        schedule = make_schedule()
        project.invoice(schedule, protect_paid, name="draft")
        assert self.related(schedule) == (["Invoice"], [])

    def test_keys_that_the_database_does_not_enforce_are_ignored(self, project):
        run = make_run()
        project.invoice(run, models.DO_NOTHING, db_constraint=False)
        project.model(
            "View", meta={"managed": False}, run=models.ForeignKey(Run, models.DO_NOTHING)
        )
        assert not relations.has_relations(Run)

    def test_a_table_in_another_database_is_ignored(self, project, settings):
        class Router:
            def allow_migrate(self, db, app_label, **hints):
                return app_label != "tests"

        key = models.ForeignKey(Run, models.CASCADE, db_constraint=False)
        project.model("Remote", meta={"managed": False}, run=key)
        settings.DATABASE_ROUTERS = [Router()]
        assert not relations.has_relations(Run)

    def test_no_relation_costs_no_query(self):
        with CaptureQueriesContext(connection) as queries:
            for model in apps.get_app_config("distcron").get_models():
                assert relations.related_rows(model, [1]) == {}
                assert not list(relations.referenced_ids(model))
        assert not queries


def expired(count, **limits):
    fill_history([make_schedule(**limits)], count, days_ago(2 if limits else 400))
    return list(Run.objects.order_by("pk"))


def prune_as_node():
    node = pruner.Pruner(
        clock=ManualClock(), log=lambda *_args, **_fields: None, shard=lambda: nodes.SINGLE_SHARD
    )
    return node.prune_if_due()


@pytest.mark.tier("ci")
@pytest.mark.every_database
class TestPruning:
    @pytest.mark.parametrize("on_delete", PROTECTING)
    def test_a_protected_run_stays_and_is_reported(self, project, on_delete):
        kept = expired(3)[0]
        project.invoice(kept, on_delete)
        data = ctl("prune", "--dry-run", "--json").data
        assert (data["prunable"], data["protected"]) == (2, 1)
        assert "1 expired run is kept" in ctl("prune", "--yes").out
        assert list(Run.objects.all()) == [kept]
        assert RunDay.objects.get().succeeded == 2

    @pytest.mark.parametrize("on_delete", [*CLEARING, *CASCADING])
    def test_other_handlers_are_applied(self, project, on_delete):
        invoice = project.invoice(expired(3)[0], on_delete)
        prune_as_node()
        assert not Run.objects.exists()
        assert RunDay.objects.get().succeeded == 3
        left = list(type(invoice).objects.values_list("target", flat=True))
        assert left == ([] if on_delete.__name__.endswith("CASCADE") else [None])

    @pytest.mark.parametrize("on_delete", handlers("PROTECT", "SET_NULL"))
    def test_a_relation_to_an_attempt(self, project, on_delete):
        run = expired(2)[0]
        attempt = Attempt.objects.create(run=run, number=1, fencing_token=1, ended_at=run.due_at)
        project.invoice(attempt, on_delete)
        prune_as_node()
        assert list(Run.objects.all()) == ([run] if on_delete is models.PROTECT else [])

    @pytest.mark.parametrize("limits", [{}, {"keep_succeeded": 1}])
    @pytest.mark.parametrize("by_node", [True, False])
    def test_more_protected_runs_than_a_search_returns(
        self, project, monkeypatch, caplog, limits, by_node
    ):
        monkeypatch.setattr(pruner, "_MIN_FOUND", 2)
        monkeypatch.setattr(expired_runs, "_CLAIMABLE_MARGIN", 0)
        runs = expired(30, **limits)
        kept = [*runs[:12], *runs[-12:]]
        model = type(project.invoice(kept[0], models.PROTECT))
        model.objects.bulk_create(model(target=run) for run in kept)
        if by_node:
            assert prune_as_node() == pruner.PAUSE_SECONDS
            assert "pruning_kept_protected" in caplog.text
        else:
            ctl("prune", "--yes", "--batch=2")
        assert list(Run.objects.order_by("pk")) == kept

    @pytest.mark.parametrize("on_delete", handlers("PROTECT", "SET_NULL"))
    @pytest.mark.parametrize("model", [Node, Notification, Backfill])
    def test_other_tables(self, project, model, on_delete):
        at, schedule = days_ago(400), make_schedule()
        create, prune = {
            Node: (lambda: make_node(state="dead", heartbeat_age_seconds=1e6), nodes.prune_nodes),
            Notification: (
                lambda: Notification.objects.create(schedule=make_schedule(), at=at, planned_at=at),
                prune_notifications,
            ),
            Backfill: (
                lambda: Backfill.objects.create(
                    schedule=schedule,
                    state="done",
                    first_at=at,
                    last_at=at,
                    planned=1,
                    created_at=at,
                    state_at=at,
                ),
                lifecycle.prune_backfills,
            ),
        }[model]
        row, _other = create(), create()
        project.invoice(row, on_delete)
        is_kept = on_delete is models.PROTECT
        assert prune() == 2 - is_kept
        assert list(model.objects.all()) == [row] * is_kept

    def test_a_one_off_with_a_protected_run_stays(self, project, settings):
        settings.DISTCRON = {**settings.DISTCRON, "KEEP_ONE_OFF_DAYS": 7}
        for key in ("kept", "old"):
            schedule = make_schedule(key, kind="once", cron="", run_at=days_ago(-1))
            make_run(
                schedule, scheduled_at=days_ago(10), due_at=days_ago(10), finished_at=days_ago(10)
            )
        Schedule.objects.update(
            state="exhausted", next_run_at=None, run_at=days_ago(10), updated_at=days_ago(10)
        )
        project.invoice(Run.objects.get(schedule__key="kept"), models.PROTECT)
        assert ctl("prune", "--dry-run", "--json").data["prunable_one_offs"] == 1
        prune_as_node()
        assert schedule_keys() == {"kept"}

    @pytest.mark.databases("postgresql")
    @pytest.mark.parametrize("on_delete", handlers("PROTECT", "SET_NULL"))
    @pytest.mark.parametrize("to_attempt", [False, True])
    def test_dropping_a_partition(self, project, settings, on_delete, to_attempt):
        settings.DISTCRON = settings.DISTCRON | {"KEEP_DAYS": 3, "KEEP_FAILED_DAYS": 3}
        partition_as_if_earlier(days=12, by="day")
        try:
            schedule = make_schedule()
            run, _other, newest = (
                make_run(schedule, scheduled_at=at, due_at=at, finished_at=at)
                for at in (days_ago(9), days_ago(9), days_ago(1))
            )
            attempt = Attempt.objects.create(
                run=run, number=1, fencing_token=1, ended_at=days_ago(9)
            )
            invoice = project.invoice(
                attempt if to_attempt else run, on_delete, db_constraint=to_attempt
            )
            assert partition_pruning.drop_partitions()
            assert set(Run.objects.all()) == {run, newest}
            prune_as_node()
            invoice.refresh_from_db()
            is_kept = on_delete is models.PROTECT
            assert (exists(run), invoice.target_id is not None) == (is_kept, is_kept)
        finally:
            lifecycle.join_partitions()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("on_delete", PROTECTING)
def test_a_protected_token_or_calendar_gives_a_message(project, on_delete):
    user = make_user(is_superuser=True)
    token, _text = create_token(user, "test", actor="ops", via="cli")
    calendar = Calendar.objects.create(name="Holidays")
    project.model(
        "Invoice",
        token=models.ForeignKey(ApiToken, on_delete),
        calendar=models.ForeignKey(Calendar, on_delete),
    ).objects.create(name="paid", token=token, calendar=calendar)
    for row in (token, calendar):
        url = f"/admin/distcron/{row._meta.model_name}/{row.pk}/delete/"
        assert ": paid" in browser(user).post(url, {"post": "yes"}).text
    answer = ctl("token", "revoke", str(token.pk))
    assert answer.code == 5
    assert "Invoices (1): paid" in answer.error
    assert exists(token)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("on_delete", handlers("PROTECT", "CASCADE"))
def test_replacing_days_keeps_those_that_the_project_needs(project, on_delete):
    calendar = Calendar.objects.create(name="Holidays")
    days = [(date(2090, 1, day), date(2090, 1, day), "") for day in (1, 2, 3)]
    calendar.replace_entries(days[:2])
    invoice = project.invoice(CalendarEntry.objects.get(first=days[0][0]), on_delete)
    for new in (days[2:], days[::2]):
        calendar.replace_entries(new)
        assert list(calendar.entries.values_list("first", "last", "summary")) == days[::2]
    assert exists(invoice)
