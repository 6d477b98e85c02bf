"""Template tags for the admin's lists and for a project's own admin pages."""

from typing import Any

from django import template
from django.template.loader import render_to_string
from django.urls import NoReverseMatch

from distcron_app.conf.routes import in_site, page_url
from distcron_app.database.tenants import has_tenant_permissions
lazy from distcron_app.database import pending_migration
lazy from distcron_app.forms import admin_filters
lazy from distcron_app.queries.cluster import nodes
lazy from distcron_app.queries.monitoring import overview

register = template.Library()
register.filter("with_folded_filters", lambda changes: admin_filters.with_folded_filters(changes))
register.filter("active_filters", lambda changes: admin_filters.active_filters(changes))


@register.simple_tag(takes_context=True)
def standstill_banners(context: template.Context) -> str:
    """Render the dashboard's banners for maintenance mode and for a missing scheduler."""
    if context.get("is_popup"):
        return ""
    members = nodes.read_membership()
    values = {"membership": members, "now": members.now, "can": context["perms"]["distcron"]}
    with in_site(getattr(context.get("request"), "current_app", "")):
        return render_to_string("distcron_app/_standstill.html", values)


@register.simple_tag(takes_context=True)
def cron_tile(context: template.Context) -> str:
    """Render a status tile for the admin index, using about ten queries.

    Renders nothing without a dashboard or the permission to view it, or for a tenant's user.
    """
    perms = context["perms"]["distcron"]
    if not perms["view_dashboard"] or has_tenant_permissions():
        return ""
    try:
        page_url("overview")
    except NoReverseMatch:
        return ""
    with in_site(getattr(context.get("request"), "current_app", "")):
        return pending_migration.render_or_advise(
            lambda: render_to_string("admin/distcron/tile.html", _tile_context(perms))
        )


def _tile_context(perms: Any) -> dict[str, Any]:
    members = nodes.read_membership()
    summary = overview.overview(members)
    return {
        "can": perms,
        "has_scheduler": members.has_scheduler,
        "alive": members.alive_count,
        "known": members.alive_count + len(members.silent),
        "overview": summary,
        "is_healthy": summary.is_healthy,
    }
