"""Transactional delivery: commit a job's writes together with its success.

The steps are: (1) begin a transaction on the scheduler's database; (2) if the lock level includes a
database lock, acquire one on this connection; (3) run the job; (4) if it succeeded, record that
under the run's tokens, which updates no row if another attempt has started; (5) commit.

Anything else causes a rollback: an exception, a stop request, a kill, a takeover or a lost
connection. So a run has succeeded if and only if its writes exist, however often it was started.
A lost connection is an interruption and not the job's error, whatever the job raises because of it.

This does not cover external effects, other connections or threads, or statements that commit by
themselves (DDL on MariaDB and MySQL, or an explicit COMMIT).
"""

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator
from typing import Any

from django.db import DatabaseError, Error, InterfaceError, InternalError, connections
from django.utils.translation import gettext as _

from distcron_app import lifecycle
from distcron_app.conf import get_config
from distcron_app.database.atomicity import atomicity_problem
from distcron_app.database.connection import atomic, connection, db_alias
from distcron_app.database.error_kinds import is_outage, is_read_only
from distcron_app.database.failover import tied_to
from distcron_app.database.identity import SERVER_SQL
from distcron_app.database.sqlite import reserving_writes
from distcron_app.errors import LockNotAcquired, NotCommitted
from distcron_app.jobs.context import JobContext
from distcron_app.lifecycle import Finished
from distcron_app.locks.advisory import TransactionLock
from distcron_app.models import Run
from distcron_app.workers.attempts.runner import Assignment, OutcomeFields, error_fields

logger = logging.getLogger("distcron.transactional")

# How long an attempt waits for the transaction of an earlier one to end.
LOCK_WAIT_SECONDS = 30.0
_LOCK_POLL_SECONDS = 0.25
# How long an attempt waits for the database to accept a connection.
CONNECT_WAIT_SECONDS = 30.0
_CONNECT_POLL_SECONDS = 0.5
# How long to check for a commit whose response was lost. After that the node reports a failure,
# which is rejected if the commit did go through.
_READ_BACK_SECONDS = 60.0
_READ_BACK_POLL_SECONDS = 0.5

# Turn synchronous_commit on if it is off, and keep any other setting. With the keepalives, the
# server notices a dead host within 20 s and rolls back its writes.
_PREPARE_POSTGRES = f"""
SELECT {SERVER_SQL["postgresql"]},
       set_config('synchronous_commit', CASE current_setting('synchronous_commit')
                  WHEN 'off' THEN 'on' ELSE current_setting('synchronous_commit') END, true),
       set_config('tcp_keepalives_idle', '5', true),
       set_config('tcp_keepalives_interval', '5', true),
       set_config('tcp_keepalives_count', '3', true),
       set_config('tcp_user_timeout', '20000', true)
"""


class _Rollback(Exception):
    """Leaves the transaction without a commit, keeping the attempt's result."""


class _ConnectionWatch:
    """Detects whether a transaction lost its connection to the primary database.

    It sees the errors of all queries, so it works even if the job catches them.
    """

    def __init__(self) -> None:
        self._connection: Any = connections[db_alias()]
        self._driver = None
        self._saw_outage = self._saw_read_only = False

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the block, which must be inside the transaction."""
        self._driver = self._connection.connection
        # Insert the wrapper directly. On exit, execute_wrapper() removes whichever wrapper was
        # added last, which could be one of the job's.
        self._connection.execute_wrappers.insert(0, self._execute)
        try:
            yield
        finally:
            with contextlib.suppress(ValueError):
                self._connection.execute_wrappers.remove(self._execute)
            if self._connection.closed_in_transaction and not self._saw_outage:
                self._driver = None  # The job closed a working connection, which is not an outage.

    def is_lost(self, error: BaseException) -> bool:
        """Return whether the connection was lost, after ``error`` has ended the transaction."""
        if self._connection.vendor == "sqlite":
            return False
        if isinstance(error, Error) and (is_outage(error) or is_read_only(error)):
            return True
        # Django replaces a connection whose rollback fails, so a different one means that it was
        # lost.
        return self._saw_read_only or self._driver not in (None, self._connection.connection)

    def _execute(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return execute(*arguments)
        except Error as error:
            self._saw_outage |= is_outage(error) and not self._connection.closed_in_transaction
            self._saw_read_only |= is_read_only(error)
            raise


def run_in_transaction(
    assignment: Assignment, context: JobContext, attempt: Callable[[], OutcomeFields]
) -> OutcomeFields:
    """Run ``attempt`` and return its result, with ``committed`` set if its success is stored.

    Waits up to 30 s for the lock of an earlier attempt. Raise LockNotAcquired after that,
    RunStopped if the run is stopped while it waits, NotCommitted if the transaction cannot be
    committed, and any database error other than a lost connection.
    """
    fields: OutcomeFields = {}
    is_written, watch = False, _ConnectionWatch()
    try:
        _connect(context)
        if problem := atomicity_problem():
            raise NotCommitted(_label(assignment), problem)
        with (
            contextlib.ExitStack() as until_committed,
            _transaction_lock(assignment.transaction_lock) as lock,
            # If the project has chosen deferred transactions, take SQLite's write lock only at the
            # job's first query, because the job may compute for a long time before that.
            atomic(durable=True, writes=False),
            reserving_writes(),
            watch.watching(),
        ):
            if connection.vendor == "postgresql":
                until_committed.enter_context(tied_to(_prepare_postgres()))
            _wait_for(lock, context)
            fields = _run_and_verify(assignment, attempt)
            if fields["state"] != Run.State.SUCCEEDED:
                raise _Rollback
            if not _write(assignment, context, fields):
                fields = _stale(assignment)
                raise _Rollback
            is_written = True
    except BaseException as error:
        is_lost = watch.is_lost(error)
        if is_written and _was_committed(assignment, context):
            # The response to the commit was lost, or one of the job's on_commit callbacks failed.
            logger.exception("after_commit_failed run=%s", assignment.run_id)
        elif is_lost:
            return _interrupted(
                fields if "reason" in fields else error_fields(error, assignment, context)
            )
        elif isinstance(error, _Rollback):
            return fields
        else:
            raise
    return fields | {"committed": True}


def _interrupted(failure: OutcomeFields) -> OutcomeFields:
    """Attribute a job's error to the lost connection. A timeout or a stop keeps its reason."""
    if failure.get("reason") not in (Run.Reason.ERROR, Run.Reason.EXIT_CODE):
        return failure
    return failure | {"reason": Run.Reason.CONNECTION_LOST.value}


def _connect(context: JobContext) -> None:
    """Wait up to ``CONNECT_WAIT_SECONDS`` for the database to accept a connection.

    Failing at once would not help: the run would be recovered and start again immediately, and its
    connection would be refused too.
    """
    deadline = context.clock.monotonic() + CONNECT_WAIT_SECONDS
    while True:
        try:
            return connection.ensure_connection()
        except Error as error:
            if not is_outage(error) or context.clock.monotonic() >= deadline:
                raise
        context.wait(_CONNECT_POLL_SECONDS)


@contextlib.contextmanager
def _transaction_lock(name: str) -> Iterator[TransactionLock | None]:
    """Yield the lock, if the run needs one, without taking it. Release it after the block."""
    lock = TransactionLock(connection, get_config().namespace, name) if name else None
    try:
        yield lock
    finally:
        if lock is not None:
            try:
                lock.free()
            except Error:
                connection.close()  # ending the session releases the lock


def _prepare_postgres() -> str:
    """Configure the transaction, and return the identity of its server."""
    with connection.cursor() as cursor:
        cursor.execute(_PREPARE_POSTGRES)
        return str(cursor.fetchone()[0])


def _wait_for(lock: TransactionLock | None, context: JobContext) -> None:
    if lock is None:
        return
    deadline = context.clock.monotonic() + LOCK_WAIT_SECONDS
    while not lock.try_take():
        if context.clock.monotonic() >= deadline:
            holder = _("an earlier attempt, whose transaction has not ended")
            raise LockNotAcquired(_("transaction of run %d") % context.run_id, holder)
        context.wait(_LOCK_POLL_SECONDS)


def _run_and_verify(assignment: Assignment, attempt: Callable[[], OutcomeFields]) -> OutcomeFields:
    """Return the attempt's result; raise NotCommitted if the job broke the transaction."""
    depth = len(connection.savepoint_ids)
    fields = attempt()
    if fields["state"] != Run.State.SUCCEEDED:
        return fields
    if connection.needs_rollback:
        raise NotCommitted(
            _label(assignment),
            _(
                "the job requested a rollback, closed the connection or continued after a "
                "database error. Wrap statements that may fail in transaction.atomic()"
            ),
        )
    if len(connection.savepoint_ids) != depth or not connection.in_atomic_block:
        raise NotCommitted(_label(assignment), _("the job left an atomic() block open"))
    return fields


def _write(assignment: Assignment, context: JobContext, fields: OutcomeFields) -> bool:
    report = Finished(
        run_id=assignment.run_id,
        fencing_token=assignment.fencing_token,
        owner_token=assignment.owner_token,
        state=fields["state"],
        finished_at=context.clock.now(),
        result=fields.get("result"),
        exact_result=fields.get("exact_result", ""),
        chained_result=fields.get("chained_result", ""),
        output=context.output(),
        logged_error_count=fields.get("logged_error_count", 0),
        first_logged_error=fields.get("first_logged_error", ""),
    )
    try:
        return lifecycle.finish_in_transaction(report)
    except InternalError as error:
        # PostgreSQL: "current transaction is aborted".
        raise NotCommitted(
            _label(assignment),
            _(
                "the job continued after a database error. Wrap statements that may fail "
                "in transaction.atomic()"
            ),
        ) from error


def _stale(assignment: Assignment) -> OutcomeFields:
    message = _("Run %d was taken over or had already ended. The job's writes were rolled back.")
    return {
        "state": Run.State.FAILED.value,
        "reason": Run.Reason.STALE.value,
        "error": message % assignment.run_id,
    }


def _was_committed(assignment: Assignment, context: JobContext) -> bool:
    """Check on a new connection whether the success was stored."""
    never = threading.Event()
    deadline = context.clock.monotonic() + _READ_BACK_SECONDS
    while True:
        try:
            connection.close()
            return lifecycle.has_succeeded(
                assignment.run_id, assignment.fencing_token, assignment.owner_token
            )
        except (DatabaseError, InterfaceError) as error:
            logger.warning("read_back_failed run=%s error=%s", assignment.run_id, error)
            if context.clock.monotonic() >= deadline:
                return False
            context.clock.wait(never, _READ_BACK_POLL_SECONDS)


def _label(assignment: Assignment) -> str:
    return _("Run %d") % assignment.run_id
