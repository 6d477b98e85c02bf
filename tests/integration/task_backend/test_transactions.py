"""A call starts only after all of its caller's transactions have committed."""

import contextlib
import threading
from datetime import timedelta

import pytest
from django.db import connections, transaction
from django.db.utils import ConnectionHandler
from django.tasks import signals
from django.utils import timezone

from distcron_app.database.connection import atomic, db_alias
from distcron_app.locks import wakeup
from distcron_app.models import Run
from distcron_app.task_backend import enqueue_many, transactions
from distcron_app.task_backend.enqueuing import HOLD
from distcron_app.testing import run_due
from tests import sample_tasks as tasks

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("use_tasks")]


@pytest.fixture(autouse=True)
def _more_databases(monkeypatch):
    monkeypatch.setattr(transactions, "is_separate", lambda: False)
    engine = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    handler = ConnectionHandler({alias: dict(engine) for alias in ("default", "other", "third")})
    for alias in ("other", "third"):
        handler[alias].connect()
        connections[alias] = handler[alias]
    with pytest.MonkeyPatch.context() as patch:
        for alias in ("other", "third"):
            patch.setitem(connections.settings, alias, handler.settings[alias])
        yield
    for alias in ("other", "third"):
        del connections[alias]
        handler[alias].connection.close()


@contextlib.contextmanager
def rolled_back(alias):
    with transaction.atomic(alias):
        yield
        transaction.set_rollback(True, alias)


@contextlib.contextmanager
def receiving(receiver):
    signals.task_enqueued.connect(receiver)
    yield
    signals.task_enqueued.disconnect(receiver)


def due():
    return Run.objects.filter(due_at__lte=timezone.now() + timedelta(minutes=1)).count()


def results():
    return [run.result for run in run_due(HOLD * 2)]


def fail(**_arguments):
    raise ZeroDivisionError


@pytest.mark.every_database
@pytest.mark.parametrize("is_separate", [False, True])
def test_call_waits_for_the_last_commit(monkeypatch, is_separate):
    monkeypatch.setattr(transactions, "is_separate", lambda: is_separate)
    with transaction.atomic("third"):
        with transaction.atomic("other"), atomic():
            tasks.identity.enqueue("now")
            tasks.identity.using(run_after=timezone.now() + HOLD / 2).enqueue("later")
        # On ``default``, the runs are stored with the caller's data, in case the caller dies now.
        assert (Run.objects.count(), due()) == (0 if is_separate else 2, 0)

    assert [run.result for run in run_due()] == ["now"]
    assert Run.objects.get(state="queued").reason == "deferred"
    assert [run.result for run in run_due(HOLD * 0.6)] == ["later"]


@pytest.mark.every_database
def test_rollback_of_any_database_or_savepoint_drops_the_call():
    own = db_alias()
    tasks.identity.enqueue("first")
    for outer, inner in (("other", own), (own, "other")):
        with rolled_back(outer), transaction.atomic(inner):
            tasks.identity.enqueue("outer")
        with transaction.atomic(outer), rolled_back(inner):
            tasks.identity.enqueue("inner")
        with transaction.atomic(outer), transaction.atomic(inner):
            tasks.identity.enqueue("kept")
            for alias in (outer, inner):
                with rolled_back(alias):
                    tasks.identity.enqueue("savepoint")
    with atomic(), transaction.atomic("other"):
        tasks.identity.enqueue("marked")
        transaction.set_rollback(True, own)

    assert due() == 3
    assert results() == ["first", "kept", "kept"]


@pytest.mark.every_database
@pytest.mark.parametrize("is_separate", [False, True])
def test_many_calls_follow_only_their_own_transactions(monkeypatch, is_separate):
    monkeypatch.setattr(transactions, "is_separate", lambda: is_separate)
    with transaction.atomic("other"):
        with atomic():
            enqueue_many(tasks.identity, [(1,), (2,)])
            with rolled_back("other"):
                enqueue_many(tasks.identity, [(3,), (4,)])
        assert due() == 0
    assert (due(), results()) == (2, [1, 2])


@pytest.mark.parametrize("joined", [False, True])
def test_failing_callback_loses_no_call(joined):
    with pytest.raises(ZeroDivisionError), transaction.atomic("other"):
        transaction.on_commit(fail, "other")
        with atomic() if joined else contextlib.nullcontext():
            for number in range(3):
                tasks.identity.enqueue(number)
    assert [run.result for run in run_due()] == [0, 1, 2]


def test_failing_callback_does_not_keep_the_nodes_asleep(monkeypatch):
    sent = []
    monkeypatch.setattr(wakeup, "wake_host", sent.append)
    with pytest.raises(ZeroDivisionError), atomic():
        transaction.on_commit(fail, db_alias())
        tasks.identity.enqueue(1)
    assert b"t" in sent


def test_last_commit_wakes_the_nodes(monkeypatch):
    sent = []
    monkeypatch.setattr(wakeup, "wake_host", sent.append)
    with transaction.atomic("other"):
        with atomic():
            tasks.identity.enqueue(1)
        sent.clear()
    assert b"t" in sent


def test_failing_receiver_loses_no_call_and_no_earlier_callback():
    called = []
    with receiving(fail), pytest.raises(ZeroDivisionError), transaction.atomic("other"):
        transaction.on_commit(lambda: called.append(1), "other")
        tasks.identity.enqueue(1)
        tasks.identity.enqueue(2)
    assert (results(), called) == ([1, 2], [1])


def test_manual_transaction_on_another_database_holds_nothing():
    transaction.set_autocommit(False, "other")
    with transaction.atomic("other"), atomic():
        tasks.identity.enqueue(1)
    transaction.commit("other")
    transaction.rollback("other")
    assert due() == 1


@pytest.mark.every_database
def test_receivers_finish_before_a_node_sees_the_call():
    seen = []

    def count():
        seen.append(Run.objects.count())
        connections.close_all()

    def receive(task_result, **_arguments):
        task_result.refresh()
        node = threading.Thread(target=count)
        node.start()
        node.join()

    with receiving(receive):
        tasks.identity.enqueue(1)
    assert (seen, due()) == ([0], 1)


@pytest.mark.django_db
def test_test_case_holds_no_call():
    block = transaction.atomic("other")
    block._from_testcase = True
    with block, transaction.atomic("other"), atomic():
        tasks.identity.enqueue(1)
        assert due() == 1
