"""Release the runs of an ENVIRONMENT name that is no longer in use.

See ``notifications.scanner``.
"""

from datetime import datetime

from django.db.models import Q

from distcron_app.models import Run


def remove_label(name: str, since: datetime) -> None:
    """Clear the environment ``name`` from open runs, and from those that ended since ``since``.

    Any environment can then handle these runs.
    """
    runs = Run.objects.filter(Q(finished_at=None) | Q(finished_at__gte=since), environment=name)
    # Read the ids first, and update by id. The environment column has no index, so a direct UPDATE
    # on MySQL would lock each row that it reads.
    Run.objects.filter(pk__in=list(runs.values_list("pk", flat=True))).update(environment=None)
