"""Health checks for ``schedulerctl doctor``. Each finding has a severity and a suggested fix.

There is one module per area. ``check_*`` functions collect data, and pure ``evaluate_*`` functions
turn it into findings. The only write is a test lock with a TTL of one second in each Redis.

Finding codes are a stable, documented interface.
"""

from typing import TYPE_CHECKING

from distcron_app import lazy
from distcron_app.queries.documents.findings import serialize_finding
from distcron_app.queries.findings import AREAS, OK, PROBLEM, WARNING, Finding, merge_passed

if TYPE_CHECKING:
    from distcron_app.checks.doctor.runner import diagnose
    from distcron_app.checks.doctor.system_checks import run_deployment_checks

__all__ = [
    "AREAS",
    "OK",
    "PROBLEM",
    "WARNING",
    "Finding",
    "diagnose",
    "merge_passed",
    "run_deployment_checks",
    "serialize_finding",
]

# Import these lazily, so that a node's startup banner can import the few checks that it uses
# without loading all the others.
lazy.exports(__name__, {"runner": ["diagnose"], "system_checks": ["run_deployment_checks"]})
