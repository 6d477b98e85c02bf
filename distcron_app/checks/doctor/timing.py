"""Health check for the relation between lock TTL, node lease and misfire grace period."""

from __future__ import annotations

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.queries.findings import OK, WARNING, Finding

# The longest interval between a node's sweeps for dead nodes.
_SWEEP_SECONDS = 3.0


def evaluate_timing(config: Config) -> Finding:
    """Warn if failover after a node crash can take longer than the misfire grace period."""
    params = {
        "ttl": config.lock_ttl_seconds,
        "lease": config.node_lease_seconds,
        "heartbeat": config.heartbeat_seconds,
        "grace": config.misfire_grace_seconds,
        "takeover": max(config.lock_ttl_seconds, config.node_lease_seconds) + _SWEEP_SECONDS,
    }
    text = _("lock TTL %(ttl)g s, node lease %(lease)g s, heartbeat %(heartbeat)g s") % params
    if params["takeover"] <= config.misfire_grace_seconds:
        return Finding(code="timing.takeover", level=OK, text=text)
    return Finding(
        code="timing.takeover",
        level=WARNING,
        text=text + ", " + _("misfire grace period %(grace)g s") % params,
        consequence=_(
            "Failover after a crash can take up to %(takeover)g s, long enough to cause a misfire."
        )
        % params,
        fix=_(
            "Decrease LOCK_TTL_SECONDS and NODE_LEASE_SECONDS, or increase MISFIRE_GRACE_SECONDS."
        ),
    )
