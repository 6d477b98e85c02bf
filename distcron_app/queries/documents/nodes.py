"""The JSON documents of nodes, their pauses and their warnings."""

from datetime import datetime
from typing import Any, NamedTuple

from distcron_app.lifecycle.nodes import computed_state
from distcron_app.models import Node
from distcron_app.models.node_controls import NodePause
from distcron_app.queries.cluster.node_warnings import ZONE_DATA, warning_texts
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.cluster.old_code import OldCode, find_old_code
from distcron_app.queries.cluster.retired_nodes import FinishingRun, finishing_runs
from distcron_app.queries.cluster.versions import names_by_version
from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    DATETIME,
    INTEGER,
    NUMBER,
    STRING,
    Document,
    array,
    enum,
    iso,
    nullable,
    record,
)


class _NodeAt(NamedTuple):
    node: Node
    now: datetime
    is_paused: bool
    task_count: int


FINISHING = Document[FinishingRun](
    id=(INTEGER, lambda run: run.id), schedule=(STRING, lambda run: run.schedule)
)
NODE = Document[_NodeAt](
    id=(STRING, lambda it: str(it.node.id)),
    name=(STRING, lambda it: it.node.name),
    state=(
        enum("alive", "suspect", "draining", "sleeping", "left", "dead"),
        lambda it: computed_state(it.node, it.now),
    ),
    host=(STRING, lambda it: it.node.host),
    pid=(INTEGER, lambda it: it.node.pid),
    version=(STRING, lambda it: it.node.version),
    release=(STRING, lambda it: it.node.release),
    zone_data=(STRING, lambda it: it.node.zone_data),
    started_at=(DATETIME, lambda it: iso(it.node.started_at)),
    heartbeat_at=(DATETIME, lambda it: iso(it.node.heartbeat_at)),
    heartbeat_age_seconds=(
        NUMBER,
        lambda it: round((it.now - it.node.heartbeat_at).total_seconds(), 3),
    ),
    wakes_at=(nullable(DATETIME), lambda it: iso(it.node.wakes_at)),
    expires_at=(DATETIME, lambda it: iso(it.node.expires_at)),
    hot_restart=(BOOLEAN, lambda it: it.node.parent_id is not None),
    retired_at=(nullable(DATETIME), lambda it: iso(it.node.retired_at)),
    finishing=(array(FINISHING), lambda it: FINISHING.serialize_all(finishing_runs(it.node))),
    tick_lag_ms=(COUNT, lambda it: it.node.tick_lag_ms),
    running=(COUNT, lambda it: it.node.busy_slots),
    running_tasks=(COUNT, lambda it: it.task_count),
    slots=(COUNT, lambda it: it.node.slots),
    queues=(array(STRING), lambda it: it.node.queues),
    paused=(BOOLEAN, lambda it: it.is_paused),
    celery=(BOOLEAN, lambda it: it.node.is_celery),
    clock_offset_ms=(nullable(INTEGER), lambda it: it.node.clock_offset_ms),
    alert=(STRING, lambda it: it.node.alert),
)
_PAUSE = Document[NodePause](
    node=(STRING, lambda pause: pause.name),
    environment=(STRING, lambda pause: pause.environment),
    until=(nullable(DATETIME), lambda pause: iso(pause.until)),
    reason=(STRING, lambda pause: pause.reason),
    by=(STRING, lambda pause: pause.by),
    at=(DATETIME, lambda pause: iso(pause.at)),
)
_OLD_CODE = Document[OldCode](
    nodes=(array(STRING), lambda old: list(old.names)),
    text=(STRING, lambda old: old.text),
    fix=(STRING, lambda old: old.fix),
)
_VERSION = Document[tuple[str, list[str]]](
    version=(STRING, lambda group: group[0]),
    # Always false. The key is part of the published schema.
    first_release=(BOOLEAN, lambda _group: False),
    nodes=(array(STRING), lambda group: group[1]),
)
NODE_WARNINGS = Document[Membership](
    pauses=(array(_PAUSE), lambda members: _PAUSE.serialize_all(members.pauses)),
    warnings=(array(STRING), lambda members: warning_texts(members, ZONE_DATA)),
    old_code=(array(_OLD_CODE), lambda members: _OLD_CODE.serialize_all(find_old_code(members))),
    mixed_versions=(BOOLEAN, lambda members: len(names_by_version(members)) > 1),
    versions=(array(_VERSION), lambda it: _VERSION.serialize_all(names_by_version(it).items())),
)
NODE_LIST = record({"nodes": array(NODE)} | NODE_WARNINGS["properties"])
NODE_PAUSED = record(
    node=STRING, until=nullable(DATETIME), active_runs=COUNT, unserved_queues=array(STRING)
)
NODE_RESUMED = record(node=STRING, changed=BOOLEAN)


def serialize_node(
    node: Node, now: datetime, *, is_paused: bool = False, task_count: int = 0
) -> dict[str, Any]:
    """Serialize a node as of the database time ``now``."""
    return NODE.serialize(_NodeAt(node, now, is_paused, task_count))
