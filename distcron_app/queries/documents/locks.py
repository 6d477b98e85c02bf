"""The JSON documents of locks and lock levels."""

from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    INTEGER,
    NUMBER,
    STRING,
    Document,
    array,
    enum,
    nullable,
)
from distcron_app.queries.locks.types import HeldLock, LevelState, LockReport, QuorumMember

LOCK = Document[HeldLock](
    name=(STRING, lambda lock: lock.shown_name),
    level=(STRING, lambda lock: lock.level),
    schedule=(nullable(STRING), lambda lock: lock.schedule and lock.schedule.key),
    job_schedule=(nullable(STRING), lambda lock: lock.job_schedule and lock.job_schedule.key),
    concurrency_key=(STRING, lambda lock: lock.shown_key),
    holder=(nullable(STRING), lambda lock: lock.info and lock.info.note),
    owner_token=(nullable(STRING), lambda lock: lock.info and lock.info.owner_token),
    node=(nullable(STRING), lambda lock: lock.node and lock.node.name),
    node_state=(nullable(STRING), lambda lock: lock.node_state or None),
    ttl_ms=(nullable(INTEGER), lambda lock: lock.info and lock.info.ttl_ms),
    granted_ms=(nullable(INTEGER), lambda lock: lock.info and lock.info.granted_ms),
    age_ms=(nullable(INTEGER), lambda lock: lock.info and lock.info.age_ms),
    renewals=(nullable(COUNT), lambda lock: lock.info and lock.info.renewals),
    run=(nullable(INTEGER), lambda lock: lock.run and lock.run.pk),
    fencing_token=(nullable(INTEGER), lambda lock: lock.run and lock.run.fencing_token),
    verdict=(nullable(enum("healthy", "expires", "stuck")), lambda lock: lock.verdict or None),
    why=(STRING, lambda lock: lock.why),
)
_MEMBER = Document[QuorumMember](
    alias=(STRING, lambda member: member.alias),
    state=(STRING, lambda member: member.state),
    cause=(STRING, lambda member: member.cause),
)
LOCK_LEVEL = Document[LevelState](
    name=(STRING, lambda level: level.name),
    backend=(STRING, lambda level: level.backend),
    answers=(BOOLEAN, lambda level: level.answers),
    ping_ms=(
        nullable(NUMBER),
        lambda level: None if level.ping_ms is None else round(level.ping_ms, 1),
    ),
    problem=(STRING, lambda level: level.problem),
    members=(array(_MEMBER), lambda level: _MEMBER.serialize_all(level.members)),
)
# The lock levels, and the locks held on those that are available.
LOCK_REPORT = Document[LockReport](
    backend=(STRING, lambda report: report.levels[0].backend),
    levels=(array(LOCK_LEVEL), lambda report: LOCK_LEVEL.serialize_all(report.levels)),
    locks=(array(LOCK), lambda report: LOCK.serialize_all(report.locks)),
)
