"""The audit log."""

from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import models
from django.utils.translation import pgettext_lazy

from distcron_app.clock import utc_now
from distcron_app.database.instants import InstantField
from distcron_app.database.tenants import refuse_tenant_user
from distcron_app.models.base import Choices, PrimaryModel
from distcron_app.models.users import UserKey
from distcron_app.text.language import gettext_lazy as _


class AuditEntry(PrimaryModel):
    """An action with its actor, object and reason. The table is append-only."""

    class Via(Choices):
        ADMIN = "admin", _("admin")
        DASHBOARD = "dashboard", _("dashboard")
        CLI = "cli", _("command line")
        API = "api", "API"
        SCHEDULER = "scheduler", _("scheduler")
        CODE = "code", _("code")

    class Verb(Choices):
        ADD = "add", pgettext_lazy("verb", "add")
        CHANGE = "change", pgettext_lazy("verb", "change")
        DELETE = "delete", pgettext_lazy("verb", "delete")
        RUN_NOW = "run_now", _("run now")
        PAUSE = "pause", _("pause")
        RESUME = "resume", _("resume")
        RELEASE_LOCK = "release_lock", _("release lock")
        CANCEL = "cancel", pgettext_lazy("verb", "cancel")
        FORCE_STOP = "force_stop", _("force stop")
        RUN_AGAIN = "run_again", _("manual retry")
        SILENCE = "silence", pgettext_lazy("verb", "silence")
        END_SILENCE = "end_silence", _("end silence")
        BACKFILL = "backfill", _("backfill")
        CANCEL_BACKFILL = "cancel_backfill", _("cancel backfill")
        PRUNE = "prune", pgettext_lazy("verb", "prune")
        RESTART_NODE = "restart_node", _("restart node")
        DRAIN_NODE = "drain_node", _("drain node")
        PAUSE_NODE = "pause_node", _("pause node")
        RESUME_NODE = "resume_node", _("resume node")
        MAINTENANCE_ON = "maintenance_on", _("start maintenance")
        MAINTENANCE_OFF = "maintenance_off", _("end maintenance")
        CONFIRM_DATABASE = "confirm_database", _("confirm database")
        TEST_ALERT = "test_alert", _("send test alert")

    at = InstantField(_("at"), default=utc_now)
    user = UserKey(
        settings.AUTH_USER_MODEL,
        on_delete=models.SET_NULL,
        null=True,
        blank=True,
        related_name="+",
        verbose_name=_("user"),
    )
    actor = models.CharField(_("actor"), max_length=150)
    via = models.CharField(_("source"), max_length=20, choices=Via.pairs)
    verb = models.CharField(_("action"), max_length=30, choices=Verb.pairs)
    object_type = models.CharField(_("object type"), max_length=30)
    object_id = models.CharField(_("object id"), max_length=40)
    object_label = models.CharField(_("object"), max_length=200)
    reason = models.CharField(_("reason"), max_length=500, blank=True)
    before = models.JSONField(_("before"), null=True, blank=True)
    after = models.JSONField(_("after"), null=True, blank=True)
    # Unique per submitted form, so that a double click finds the first entry and acts once.
    idempotency_key = models.CharField(max_length=64, null=True, blank=True, unique=True)

    class Meta:
        verbose_name = _("audit entry")
        verbose_name_plural = _("audit entries")
        ordering = ["-id"]
        indexes = [models.Index(fields=["object_type", "object_id"], name="distcron_audit_object")]

    def __str__(self) -> str:
        return f"{self.actor}: {self.get_verb_display()} {self.object_label}"

    @property
    def shown_label(self) -> str:
        """Return the object's name. An object without one is named in the active language."""
        is_unnamed = not self.object_id or self.object_type == "maintenance"
        model = model_of(self.object_type) if is_unnamed else None
        return str(model._meta.verbose_name_plural) if model else self.object_label

    @property
    def fields_type(self) -> str:
        """Return the type whose fields the entry has. A backfill's entry names its schedule."""
        return "backfill" if self.verb == self.Verb.BACKFILL else self.object_type

    def save(self, *args: Any, **options: Any) -> None:
        """Save the entry, or raise PermissionDenied for the user of a tenant.

        With django-tenants, a tenant that has its own users or groups must not change the shared
        scheduler. The error also rolls back the change that the entry describes.
        """
        if self.user_id is not None:
            refuse_tenant_user()
        super().save(*args, **options)


def model_of(object_type: str) -> type[models.Model] | None:
    """Return the model of an entry's object, or None for a lock."""
    return apps.all_models["distcron"].get(object_type)
