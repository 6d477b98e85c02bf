"""The admin: schedules, holiday calendars and tokens are editable, and history is read-only."""

from django.contrib import admin

from distcron_app import models
from distcron_app.admin.audit_log import AuditEntryAdmin
from distcron_app.admin.calendars import CalendarAdmin
from distcron_app.admin.dashboard import DashboardAdmin
from distcron_app.admin.nodes import NodeAdmin
from distcron_app.admin.runs import AttemptAdmin, RunAdmin
from distcron_app.admin.schedules import ScheduleAdmin
from distcron_app.admin.tokens import TokenAdmin

__all__ = [
    "AttemptAdmin",
    "AuditEntryAdmin",
    "CalendarAdmin",
    "DashboardAdmin",
    "NodeAdmin",
    "RunAdmin",
    "ScheduleAdmin",
    "TokenAdmin",
    "register",
]


def register(site: admin.AdminSite) -> None:
    """Add distcron's pages to an admin site. A model that is already registered keeps its class."""
    for model, model_admin in (
        (models.ApiToken, TokenAdmin),
        (models.Attempt, AttemptAdmin),
        (models.AuditEntry, AuditEntryAdmin),
        (models.Calendar, CalendarAdmin),
        (models.Dashboard, DashboardAdmin),
        (models.Node, NodeAdmin),
        (models.Run, RunAdmin),
        (models.Schedule, ScheduleAdmin),
    ):
        if not site.is_registered(model):
            site.register(model, model_admin)


register(admin.site)
