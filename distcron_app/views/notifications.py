"""The list of notifications and their delivery status."""

from collections.abc import Sequence
from typing import Any

from distcron_app.forms.filters import NotificationFilters
from distcron_app.models import Notification, Schedule
from distcron_app.views.filtered import PagedList
from distcron_app.views.page import SLOW_POLL_SECONDS


class NotificationsPage(PagedList):
    permission = "view_schedule"
    section = "notifications"
    template = "distcron_app/notifications.html"
    poll_seconds = SLOW_POLL_SECONDS

    def filters(self) -> NotificationFilters:
        return NotificationFilters(self.request.GET)

    def annotate_rows(self, rows: Sequence[Notification]) -> list[tuple[Notification, bool]]:
        """Pair each notification with whether its schedule still exists."""
        schedules = Schedule.objects.filter(pk__in={row.schedule_id for row in rows})
        existing = set(schedules.values_list("pk", flat=True))
        return [(row, row.schedule_id in existing) for row in rows]

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        context = super().page_context(**kwargs)
        return context | self.filter_context(context["form"])
