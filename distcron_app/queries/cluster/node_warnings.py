"""The warnings about nodes, for ``status``, ``nodes``, the API, the dashboard and ``doctor``.

Each check decides here which nodes it looks at. An interface only selects findings by their codes
and renders them, so that no two interfaces can disagree.
"""

import shlex
from collections.abc import Callable, Iterator

from django.utils.translation import gettext as _

from distcron_app.conf import current_environment
from distcron_app.conf.config import get_valid_config
from distcron_app.conf.digests import settings_digests
from distcron_app.locks.wakeup_pipes import can_wake_host
from distcron_app.queries.cluster.nodes import Membership, unserved_queues
from distcron_app.queries.cluster.old_code import find_old_code, is_foreign
from distcron_app.queries.cluster.versions import names_by_version, shorten_names
from distcron_app.queries.findings import Finding
from distcron_app.queries.run_explanations.upcoming import describe_unserved_queue

VERSIONS = "nodes.versions"
ZONE_DATA = "nodes.zone_data"
OLD_CODE = "nodes.old_code"
OTHER_SETTINGS = "nodes.settings"
WAKEUP = "nodes.wakeup"
PAUSED = "nodes.paused"
UNSERVED_QUEUE = "schedules.queue"


def node_findings(members: Membership, *codes: str) -> list[Finding]:
    """Return the findings with these codes, in that order. Only UNSERVED_QUEUE takes a query."""
    return [finding for code in codes for finding in _CHECKS[code](members)]


def warning_texts(members: Membership, *codes: str) -> list[str]:
    return [finding.text for finding in node_findings(members, *codes)]


def _mixed_versions(members: Membership) -> Iterator[Finding]:
    if len(names := names_by_version(members)) <= 1:
        return
    listed = ", ".join(f"{version} ({shorten_names(each)})" for version, each in names.items())
    text = _("nodes run different versions: %s") % listed
    if len({node.version for node in members.live if not node.retired_at}) <= 1:
        # The schedulers all report the same version, so the difference is only among Celery
        # workers. That does not fail doctor --strict.
        yield Finding.ok(VERSIONS, text)
    else:
        yield Finding.warning(
            VERSIONS,
            text,
            consequence=_("Jobs that older nodes do not have must wait for an upgraded node."),
            fix=_("Upgrade the remaining nodes."),
        )


def _mixed_zone_data(members: Membership) -> Iterator[Finding]:
    """Warn if the nodes that compute run times use different versions of the time zone data.

    Celery workers and retired nodes compute none, and are left out.
    """
    versions = {node.zone_data for node in members.live if node.zone_data and not node.retired_at}
    if len(versions) > 1:
        message = _("nodes use different time zone data: %s; update the tzdata package")
        yield Finding.warning(
            ZONE_DATA,
            message % ", ".join(sorted(versions, reverse=True)),
            consequence=_(
                "Nodes compute different run times for time zones whose rules have changed."
            ),
            fix=_("Install the same tzdata version on all nodes and restart them."),
        )


def _old_code(members: Membership) -> Iterator[Finding]:
    for old in find_old_code(members):
        yield Finding.advice(
            OLD_CODE,
            old.text,
            consequence=_("Jobs may run without the changes of the last deploy."),
            fix=old.fix,
        )


def _other_settings(members: Membership) -> Iterator[Finding]:
    """Warn about this environment's nodes whose settings differ from those of this process."""
    own = settings_digests(get_valid_config())
    nodes = [node for node in members.schedulers if node.takes_runs]
    # A node that lacks the right settings may lack ENVIRONMENT too. So if this environment has no
    # node, look at the nodes that name no environment.
    here = [node for node in nodes if node.is_here]
    names: dict[str, set[str]] = {}
    for node in here or [node for node in nodes if not node.environment]:
        theirs = node.settings_digests or {}
        differing = [key for key in own if key in theirs and theirs[key] != own[key]]
        if differing and not is_foreign(node):
            names.setdefault(", ".join(differing), set()).add(node.name)
    for keys, group in sorted(names.items()):
        yield Finding.advice(
            OTHER_SETTINGS,
            _("started with other settings than this process: %s") % keys,
            subject=shorten_names(sorted(group)),
            consequence=_("The other checks may not apply to these nodes' locks and alerts."),
            fix=_(
                "Give the nodes and this process the same settings module and environment "
                "variables, and restart the runscheduler service."
            ),
        )


def _unreachable_sleeper(members: Membership) -> Iterator[Finding]:
    if any(node.is_here for node in members.sleeping) and not can_wake_host():
        yield Finding.warning(
            WAKEUP,
            _("the sleeping node cannot be woken through %s") % get_valid_config().lock_path,
            consequence=_("Changes and manual runs from here wait for up to an hour."),
            fix=_(
                "Check that its command is still running. Use the node's host and user, or set "
                "DISTCRON['LOCK_DIRECTORY'] to a directory that both share. On several hosts, do "
                "not use --sleep."
            ),
        )


def _paused(members: Membership) -> Iterator[Finding]:
    """Warn about each paused node in this environment, which the other checks count as alive."""
    for pause in members.pauses:
        if pause.environment == current_environment().stamp:
            yield Finding.advice(
                PAUSED,
                _("the node is paused") + f": “{pause.reason}”",
                subject=pause.name,
                consequence=_("Runs that no other node can take do not start."),
                fix=_("To resume it, run: python manage.py schedulerctl resume-node %s")
                % shlex.quote(pause.name),
            )


def _unserved_queues(members: Membership) -> Iterator[Finding]:
    for queue, count in unserved_queues(members.assigned):
        yield Finding.warning(
            UNSERVED_QUEUE,
            describe_unserved_queue(queue, count),
            subject=queue,
            consequence=_("Runs in this queue will start late or be skipped as misfires."),
            fix=_("Start a node for this queue, or move the schedules to another queue."),
        )


_CHECKS: dict[str, Callable[[Membership], Iterator[Finding]]] = {
    VERSIONS: _mixed_versions,
    ZONE_DATA: _mixed_zone_data,
    OLD_CODE: _old_code,
    OTHER_SETTINGS: _other_settings,
    WAKEUP: _unreachable_sleeper,
    PAUSED: _paused,
    UNSERVED_QUEUE: _unserved_queues,
}
