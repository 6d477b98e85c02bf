"""Stalled and late schedules for pages and badges, cached briefly in each web process."""

from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.monitoring.stalls import Verdicts, classify_schedules
from distcron_app.views.cache import QueryCache

_CACHE_SECONDS = 4
_verdicts = QueryCache(classify_schedules, _CACHE_SECONDS)


def cached_verdicts(members: Membership) -> Verdicts:
    return _verdicts.get(members, changed=members.changed).value
