"""The node's side of ``--hot-restart``.

The parent process has no database connection, so the node relays requests and results for it:

1. The node finds a request in the database, and reports ``restart`` to its parent. After SIGHUP,
   the parent sends ``hangup``, and the node first stores a request itself.
2. The parent starts a new node, which ends the request and is ready once its workers are.
3. The parent sends ``retire`` to the old node. If the new one has failed, it sends ``failed``
   instead. The old node then stores the error, and reports ``failed_restart`` for the alert.

A request stays pending until its result is stored, so if this node dies, the next one takes it up.
The parent keeps its code through every deploy, so after an upgrade of distcron, these messages pass
between two releases.
"""

import dataclasses
import re
from collections import deque
from collections.abc import Callable
from typing import Any
from uuid import UUID

from django.utils.translation import gettext as _

from distcron_app.database.rejections import escaped
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle import node_controls, nodes
from distcron_app.models import Node, Run
from distcron_app.operations.nodes import restart_node
from distcron_app.queries.cluster.retired_nodes import finishing_runs, name_runs
from distcron_app.scheduler.session import NodeSession
from distcron_app.scheduler.shutdown import Shutdown
from distcron_app.workers.attempts.error_text import exception_line
from distcron_app.workers.output.capture import clean_text

# To learn why a new release failed to load, the parent loads it again under "python -i". This
# matches what that mode appends to stderr (a traceback for a plain exit, and its prompts), so that
# it is not mistaken for the error.
_PROBE_END = re.compile(
    r"^(Traceback .*\n( .*\n)++SystemExit(: \d+)?\n)?>{3} (?s:.*)", re.MULTILINE
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ParentLink:
    """A node's connection to its parent process.

    ``restart_id`` is the request for which this node was started. A thread puts the parent's
    messages into ``inbox``.
    """

    parent_id: UUID
    started_at: float
    restart_id: int | None
    report: Callable[..., None]
    hide_secrets: Callable[[str], str]
    inbox: deque[dict[str, Any]] = dataclasses.field(default_factory=deque)


class RestartRelay:
    """Relays restart requests and their results between the database and the parent.

    Its methods may raise DatabaseError, and the next call then repeats the step.
    """

    def __init__(
        self,
        link: ParentLink,
        session: NodeSession,
        shutdown: Shutdown,
        on_problem: Callable[[], None],
    ) -> None:
        self._link = link
        self._on_problem = on_problem
        self._session = session
        self._shutdown = shutdown
        self._has_begun = False
        self._checked_id: UUID | None = None
        self._error = ""
        # Whether the parent has been asked for a new node.
        self.is_waiting = False

    @property
    def is_candidate(self) -> bool:
        """Return whether this node was started for a restart, and has not yet reported as ready.

        Until it does, the parent may still kill it.
        """
        return self._link.restart_id is not None and not self._has_begun

    @property
    def problem(self) -> str:
        if not self._error or self._shutdown.is_draining:
            return ""
        # Use ASCII only, so that the database never rejects a heartbeat because of this text.
        error = escaped(self._error.replace(MASK, "****"))
        return _("the last restart failed: %s") % " ".join(error.split())

    def read_messages(self) -> None:
        inbox = self._link.inbox
        while inbox:
            match inbox[0]:
                case {"retire": seconds}:
                    self._shutdown.retire(within_seconds=seconds)
                case {"failed": restart_id}:
                    self._fail(restart_id, _describe_failure(inbox[0]))
                case {"hangup": _hangup}:
                    if not (node := Node.objects.filter(pk=self._session.node_id).first()):
                        return  # Keep the message until the node has registered again.
                    restart_node(node, reason="SIGHUP", actor="distcron", via="scheduler")
            inbox.popleft()

    def check_requests(self, warm_up: Callable[[int], bool]) -> None:
        """Ask the parent for a new node if a request is pending.

        A new node takes over only once ``warm_up`` has workers for the old one's number of tasks.
        """
        link = self._link
        if self.is_candidate and not warm_up(self._task_count()):
            return
        if not self._has_begun:
            if link.restart_id is not None:
                node_controls.end_restarts(link.parent_id, link.restart_id)
            self._show_last_error()
            if self.is_candidate:
                link.report(ready=True)
            self._has_begun = True
        if self.is_waiting or self._shutdown.is_draining:
            return
        if self._checked_id != self._session.node_id:
            # A restart of all nodes creates no individual request for a node that is still loading
            # or was declared dead. After each registration, check whether this node has missed one.
            seconds = self._session.clock.monotonic() - link.started_at
            node_controls.take_missed_request(link.parent_id, age_seconds=seconds)
            self._checked_id = self._session.node_id
        if not (pending := node_controls.pending_restarts(link.parent_id)):
            return
        limits = [each.drain_seconds for each in pending if each.drain_seconds is not None]
        # Refuse the restart if MAX_RETIRED_NODES old nodes are still finishing their runs. A
        # request with a drain limit is exempt, because that limit also ends the jobs of the nodes
        # that retired earlier.
        if not limits and (refusal := self._refusal()):
            self._fail(pending[-1].pk, refusal)
            return
        link.report(restart={"id": pending[-1].pk, "drain_seconds": min(limits, default=None)})
        self.is_waiting = True

    def _task_count(self) -> int:
        if not TASKS.is_used:
            return 0
        runs = Run.objects.of(TASKS).executing().filter(node__parent_id=self._link.parent_id)
        return max(1, runs.count())

    def _refusal(self) -> str:
        family = Node.objects.leased().filter(parent_id=self._link.parent_id)
        busy = [runs for node in family if (runs := finishing_runs(node))]
        if len(busy) < self._session.config.max_retired_nodes:
            return ""
        message = _(
            "MAX_RETIRED_NODES is reached. Restart with --drain-seconds, or wait for these "
            "runs, or cancel them: %s"
        )
        return message % "; ".join(map(name_runs, busy))

    def _fail(self, restart_id: int, cause: str) -> None:
        error = clean_text(self._link.hide_secrets(cause))
        node_controls.end_restarts(self._link.parent_id, restart_id, error=error)
        self._show_last_error()
        self._link.report(failed_restart={"id": restart_id, "error": error})
        self._session.log("restart_failed", error=error)
        self.is_waiting = False

    def _show_last_error(self) -> None:
        self._error = node_controls.last_error(self._link.parent_id)
        # Report the problem now, because the node may fall asleep before its next heartbeat.
        if self.problem:
            # Tell the loop first, or a heartbeat with its earlier status would erase the report.
            self._on_problem()
            nodes.report_problem(self._session.node_id, self.problem)


def _describe_failure(message: dict[str, Any]) -> str:
    stderr = _PROBE_END.sub("", message.get("stderr", ""))
    last_line = stderr.strip().rpartition("\n")[2]
    cause = message.get("error") or exception_line(stderr) or last_line
    return cause or _("exit code %s") % message.get("code")
