"""Filters for the schedule list."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from typing import Any, ClassVar

from django.contrib import admin
from django.db.models import Count, Q
from django.http import HttpRequest
from django.utils.functional import Promise

from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import DatabaseNow
from distcron_app.models import Node, Schedule, ScheduleQuerySet
from distcron_app.models.job_targets import job_name
from distcron_app.text.language import gettext_lazy
lazy from distcron_app.queries.cluster import nodes
lazy from distcron_app.queries.monitoring import stalls
lazy from distcron_app.queries.scheduling import command_search
lazy from distcron_app.queries.scheduling import schedules as schedule_queries
lazy from distcron_app.templatetags import distcron as distcron_tags

_LONG_PAUSE = timedelta(days=7)
_MAX_CHOICES = 50
_MAX_TAG_ROWS = 1000


class _Filter(admin.SimpleListFilter):
    def has_output(self) -> bool:
        # Always show a filter that has a value. Django does not apply a hidden filter, so an action
        # on the list would affect every schedule.
        return bool(self.value()) or super().has_output()


class _MappedFilter(_Filter):
    """A filter that maps each choice to a queryset function. An unknown value matches nothing."""

    choices_by_value: ClassVar[
        Mapping[str, tuple[Promise, Callable[[ScheduleQuerySet], ScheduleQuerySet]]]
    ]

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, Any]]:
        return [(value, label) for value, (label, _filter) in self.choices_by_value.items()]

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        if not (value := self.value()):
            return queryset
        selected = self.choices_by_value.get(value)
        return queryset.none() if selected is None else selected[1](queryset)


def _overdue(schedules: ScheduleQuerySet) -> ScheduleQuerySet:
    if not Schedule.objects.due().exists():
        return schedules.none()
    # Include overdue schedules even if something blocks them from running. The dashboard has a
    # separate "blocked" filter, but the admin does not.
    verdicts = stalls.classify_schedules(nodes.read_membership())
    return schedules.filter(pk__in=inline_ids(verdicts.late_ids(stalls.Lateness.STALLED)))


class DistinctValuesFilter(admin.AllValuesFieldListFilter):
    """Filters by a field's values. Hidden if all rows have the same value."""

    # Tell active_filters() to show the raw values, because the labels contain markup for line
    # breaks.
    shows_values = True

    def has_output(self) -> bool:
        return self.lookup_val is not None or len(self.lookup_choices) > 1

    def choices(self, changelist: Any) -> Iterator[Any]:
        everything, *values = super().choices(changelist)
        yield everything
        for choice in values:
            yield {**choice, "display": distcron_tags.breakable(str(choice["display"]))}


class JobFilter(DistinctValuesFilter):
    """Filters by job, with each management command as a separate job."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        jobs: Any = self.lookup_choices
        named = jobs.annotate(job_name=job_name()).order_by("job_name")
        self.lookup_choices = named.values_list("job_name", flat=True)

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        names: Any = self.used_parameters.get(self.lookup_kwarg)
        if not names or len(self.used_parameters) > 1:
            return super().queryset(request, queryset)
        return queryset.filter(Q(*map(command_search.is_job, names), _connector=Q.OR))


class HealthFilter(_MappedFilter):
    """Finds failing and overdue schedules, and those that never ran."""

    title = gettext_lazy("health")
    parameter_name = "health"
    choices_by_value = {
        "failing": (gettext_lazy("Failing now"), ScheduleQuerySet.failing),
        "late": (gettext_lazy("Overdue"), _overdue),
        "never": (gettext_lazy("Never ran"), ScheduleQuerySet.never_ran),
    }


class PausedFilter(_MappedFilter):
    """Filters paused schedules by duration, by reason or by the user who paused them."""

    title = gettext_lazy("pause")
    parameter_name = "paused"
    choices_by_value = {
        "long": (
            gettext_lazy("For more than a week"),
            lambda schedules: schedules.filter(
                state=Schedule.State.PAUSED, state_at__lt=DatabaseNow(-_LONG_PAUSE)
            ),
        ),
        "open": (
            gettext_lazy("Indefinitely"),
            lambda schedules: schedules.filter(state=Schedule.State.PAUSED, paused_until=None),
        ),
    }

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, Any]]:
        paused = model_admin.get_queryset(request).filter(
            ~Q(state_by=""), state=Schedule.State.PAUSED
        )
        users = paused.order_by("state_by").values_list("state_by", flat=True).distinct()
        by = gettext_lazy("By %s")
        named = [(f"by:{name}", by % name) for name in users[:_MAX_CHOICES]]
        if (value := self.value() or "").startswith("reason:"):
            named.append((value, value.removeprefix("reason:")))
        return [*super().lookups(request, model_admin), *named]

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        value = self.value() or ""
        if value.startswith("by:"):
            return queryset.filter(state=Schedule.State.PAUSED, state_by=value[3:])
        if value.startswith("reason:") and (reason := value.removeprefix("reason:")):
            matches = schedule_queries.schedules_matching(pause_reason=reason)
            return queryset.filter(pk__in=matches.values("pk"))
        return super().queryset(request, queryset)


class OriginFilter(_MappedFilter):
    """Filters by whether a schedule is defined in code."""

    title = gettext_lazy("origin")
    parameter_name = "in_code"
    choices_by_value = {
        "yes": (
            gettext_lazy("In code"),
            lambda schedules: schedules.filter(~Q(defined_in=""), left_code_at=None),
        ),
        "left": (
            gettext_lazy("No longer in code"),
            lambda schedules: schedules.filter(left_code_at__isnull=False),
        ),
        "no": (gettext_lazy("Created by users"), lambda schedules: schedules.filter(defined_in="")),
    }


class OwnerFilter(_Filter):
    """Filters by owner. Hidden if no schedule has one."""

    title = gettext_lazy("owner")
    parameter_name = "owner"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, Any]]:
        owned = model_admin.get_queryset(request).exclude(owner="")
        named = owned.order_by("owner").values_list("owner", flat=True)
        return [(owner, owner) for owner in named.distinct()[:_MAX_CHOICES]]

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        return queryset.filter(owner=self.value()) if self.value() else queryset


class TagFilter(_Filter):
    """Filters by tag. Only the most used tags are offered; a search finds the other tags."""

    title = gettext_lazy("tag")
    parameter_name = "tag"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, Any]]:
        tagged = model_admin.get_queryset(request).exclude(tags="")
        rows = tagged.values_list("tags").annotate(uses=Count("pk"))
        uses: Counter[str] = Counter()
        for tags, count in rows.order_by("-uses", "tags")[:_MAX_TAG_ROWS]:
            uses.update(dict.fromkeys(tags.split(), count))
        # Offer at most _MAX_CHOICES tags. If equally common tags do not all fit, leave them all
        # out. Otherwise a project with a tag for each customer would see an arbitrary few of those.
        too_few = max(sorted(uses.values(), reverse=True)[_MAX_CHOICES:], default=0)
        offered = {tag for tag, count in uses.items() if count > too_few}
        return [(tag, tag) for tag in sorted(offered.union(filter(None, [self.value()])))]

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        tag = self.value()
        return queryset.tagged(tag) if tag else queryset


class LastNodeFilter(_Filter):
    """Filters by the node of the last run."""

    title = gettext_lazy("node of the last run")
    parameter_name = "node"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, Any]]:
        names = Node.objects.order_by("name").values_list("name", flat=True).distinct()
        return [(name, name) for name in names[:_MAX_CHOICES]]

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        name = self.value()
        return queryset.last_ran_on(name) if name else queryset
