"""Keep django-cachalot and django-cacheops from caching the app's queries.

Many of the queries depend on the database's clock, and most writes are ``update()`` or raw SQL,
which cacheops does not see. A cached result could show a dead node as alive or a revoked token as
valid.
"""

from django.conf import settings


def exclude_from_query_caches(label: str) -> None:
    """Add an app to the exclusion settings of both libraries. Call it before models load."""
    installed = {entry.partition(".")[0] for entry in settings.INSTALLED_APPS}
    overrides: dict[str, object] = {}
    if "cachalot" in installed:
        excluded = getattr(settings, "CACHALOT_UNCACHABLE_APPS", ())
        overrides["CACHALOT_UNCACHABLE_APPS"] = {*excluded, label}
    if "cacheops" in installed:
        # Exclude the migration records too. Nodes and health probes read them, and cacheops cannot
        # unpickle them.
        profiles = getattr(settings, "CACHEOPS", {})
        overrides["CACHEOPS"] = {**profiles, f"{label}.*": None, "migrations.*": None}
    for name, value in overrides.items():
        setattr(settings, name, value)
