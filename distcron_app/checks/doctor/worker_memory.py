"""The health check for workers whose memory keeps growing."""

from __future__ import annotations

from collections.abc import Iterable

from django.utils.translation import gettext as _

from distcron_app.models import Node
from distcron_app.queries.findings import WARNING, Finding
from distcron_app.scheduler.workers.events import GROWTH_MARK


def take_growth_warnings(alive: Iterable[Node]) -> list[Finding]:
    """Return the nodes' memory growth reports as findings, and remove them from ``node.alert``.

    The reports are only advice, whereas the rest of an alert fails ``--strict``. The nodes are
    changed in memory only.
    """
    findings = []
    for node in alive:
        others, mark, text = node.alert.partition(GROWTH_MARK)
        if mark:
            node.alert = others.removesuffix("; ")
            findings.append(
                Finding(
                    code="nodes.worker_memory",
                    level=WARNING,
                    subject=node.name,
                    text=text,
                    consequence=_("The host may run out of memory."),
                    fix=_(
                        "Set DISTCRON['WORKER_MAX_MEMORY_MB'], or give the job's schedule "
                        "isolation='own'."
                    ),
                    is_advice=True,
                )
            )
    return findings
