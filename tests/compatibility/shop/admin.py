"""Admin subclasses, each on a site of its own."""

from django import forms
from django.contrib import admin
from django.contrib.admin.sites import all_sites
from django.contrib.admin.utils import flatten
from django.db.models import Count

from distcron_app import models
from distcron_app.admin import ScheduleAdmin, register
from distcron_app.forms.schedule import ScheduleForm
from tests.compatibility.shop.forms import RuledForm


def make_site(name, **classes):
    site = admin.AdminSite(name=name)
    site.index_template = "shop/index.html"
    all_sites.discard(site)  # or the system checks of other tests would include it
    for model, model_admin in classes.items():
        site.register(getattr(models, model), model_admin)
    register(site)
    return site


class FewControls(ScheduleAdmin):
    """Has the controls of some "Repeats" choices, and no frequency selects."""

    def get_fieldsets(self, request, obj=None):
        timing = [
            *("kind", "plain_at", "plain_weekdays", "plain_day", "cron", "timezone"),
            ("calendar_every", "calendar_date"),
            ("calendar_unit", "calendar_time"),
        ]
        return [
            ("Job", {"fields": ["name", "key", "job", "arguments", "notes"]}),
            ("When", {"fields": timing, "classes": ["distcron-when"]}),
        ]


class Trimmed(ScheduleAdmin):
    """The current layout without some fields."""

    hidden = ()

    def get_fieldsets(self, request, obj=None):
        return [
            (title, each | {"fields": [x for x in flatten(each["fields"]) if x not in self.hidden]})
            for title, each in super().get_fieldsets(request, obj)
        ]


class OwnSection(ScheduleAdmin):
    """Replaces the Advanced sections with one that repeats fields of the other sections."""

    position = 1

    def get_fieldsets(self, request, obj=None):
        usual = super().get_fieldsets(request, obj)
        kept = [each for each in usual if "collapse" not in each[1].get("classes", ())]
        fields = ["starts_at", ("backoff_jitter", "backoff_longest_seconds"), "notes"]
        kept.insert(self.position, ("Ours", {"fields": fields}))
        return kept


class TicketForm(ScheduleForm):
    ticket = forms.CharField(required=False)

    def clean(self):
        cleaned = super().clean()
        if cleaned["ticket"]:
            cleaned["notes"] += f" ({cleaned['ticket']})"
        return cleaned


class CronOnly(ScheduleAdmin):
    form = TicketForm
    list_display = ("state_listed", *ScheduleAdmin.list_display)
    list_display_links = ("state_listed", "name_listed")
    list_filter = (*ScheduleAdmin.list_filter, "delivery")
    linked_lookups = ("priority__gt",)

    def get_fieldsets(self, request, obj=None):
        return [(None, {"fields": ["name", "job", "cron", "notes", "ticket"]})]


class Locked(ScheduleAdmin):
    readonly_fields = (
        *ScheduleAdmin.readonly_fields,
        "key",
        "job",
        "arguments",
        "timezone",
        "cron",
    )
    exclude = ("queue", "lock_level")


class FixedOnceAdded(ScheduleAdmin):
    def get_readonly_fields(self, request, obj=None):
        fixed = ("key", "job", "cron", "timezone") if obj else ()
        return (*super().get_readonly_fields(request, obj), *fixed)


class Disabled(ScheduleAdmin):
    class Form(ScheduleForm):
        def __init__(self, *args, **options):
            super().__init__(*args, **options)
            self.fields["kind"].disabled = self.fields["timezone"].disabled = True

    form = Form


class Guarded(ScheduleAdmin):
    """A schedule's tags list the actions that nobody may perform on it."""

    def allows(self, verb, obj):
        return obj is None or verb not in obj.tags

    def has_add_permission(self, request):
        return False

    def has_view_permission(self, request, obj=None):
        return self.allows("view", obj) and super().has_view_permission(request, obj)

    def has_change_permission(self, request, obj=None):
        return self.allows("change", obj) and super().has_change_permission(request, obj)

    def has_delete_permission(self, request, obj=None):
        return self.allows("delete", obj) and super().has_delete_permission(request, obj)

    def has_run_permission(self, request, obj=None):
        return self.allows("run", obj) and super().has_run_permission(request, obj)

    def has_pause_permission(self, request, obj=None):
        return self.allows("pause", obj) and super().has_pause_permission(request)

    def has_backfill_permission(self, request, obj=None):
        return False


class Ruled(ScheduleAdmin):
    form = RuledForm


class OneTeam(ScheduleAdmin):
    def get_queryset(self, request):
        return super().get_queryset(request).extra(where=["distcron_schedule.owner <> 'rivals'"])


class NoChains(ScheduleAdmin):
    inlines = ()


class NoInlineInstances(ScheduleAdmin):
    def get_inline_instances(self, request, obj=None):
        return []


class ReadOnlyLinks(ScheduleAdmin.inlines[0]):
    readonly_fields = ("event", "follower")
    can_delete = False


class ReadOnlyChains(ScheduleAdmin):
    inlines = (ReadOnlyLinks,)


class BillingLinks(ScheduleAdmin.inlines[0]):
    def has_add_permission(self, request, obj=None):
        return obj is None or obj.owner != "billing"

    has_change_permission = has_delete_permission = has_add_permission


class FixedBillingChains(ScheduleAdmin):
    inlines = (BillingLinks,)


class PlainLinks(ScheduleAdmin.inlines[0]):
    formset = forms.BaseInlineFormSet


class OwnFormSet(ScheduleAdmin):
    inlines = (PlainLinks,)

    def save_formset(self, request, form, formset, change):
        super().save_formset(request, form, formset, change)
        request.saved_links = [form.instance.links.get(pk=each.pk) for each in formset.new_objects]


class OwnParents(ScheduleAdmin):
    """Has its own read-only ``runs_after``, and an annotation ``parents``."""

    list_display = ("name_listed", "runs_after")
    readonly_fields = (*ScheduleAdmin.readonly_fields, "runs_after")

    def get_queryset(self, request):
        return super().get_queryset(request).annotate(parents=Count("followed"))

    def get_fieldsets(self, request, obj=None):
        return [*super().get_fieldsets(request, obj), ("Ours", {"fields": ["runs_after"]})]

    def runs_after(self, schedule):
        return f"Parents: {getattr(schedule, 'parents', 0)}."


class RunNotes(admin.TabularInline):
    model = models.Run
    fields = ("progress_message",)
    extra = 0


class OwnPrefix(ScheduleAdmin):
    inlines = (*ScheduleAdmin.inlines, RunNotes)
    prefix = "ours"

    def get_formset_kwargs(self, request, obj, inline, prefix):
        own = self.prefix if isinstance(inline, RunNotes) else prefix
        return super().get_formset_kwargs(request, obj, inline, own)


SITES = {
    each.__name__: make_site(each.__name__, Schedule=each)
    for each in (
        *(Trimmed, OwnSection, CronOnly, Locked, FixedOnceAdded),
        *(Disabled, Guarded, Ruled, OneTeam, OwnFormSet),
        *(NoChains, NoInlineInstances, ReadOnlyChains, FixedBillingChains, OwnParents),
        *(OwnPrefix, FewControls),
    )
}
