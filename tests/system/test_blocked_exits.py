"""Workers and nodes whose exit is delayed by a thread, an exit handler or a log handler."""

import signal

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.next_release import NEXT_RELEASE


def test_shutdown_keeps_the_outcomes_of_finished_jobs(cluster):
    node = cluster.start_node("--drain-seconds", "0.5", "--processes=1", "--threads=4")
    for key, fail in (("passed", False), ("raised", True)):
        cluster.add(key, "block_the_exit", every=3600, isolation="own", arguments={"fail": fail})
    cluster.add("late", "finish_at_exit", every=3600)
    wait_for(lambda: len(cluster.marks()) == 3, PATIENCE_SECONDS, "the exit handlers")

    node.terminate()

    runs = [run for key in ("passed", "raised", "late") for run in cluster.runs(key)]
    assert [(run["state"], run["error"]) for run in runs] == [
        ("succeeded", ""),
        ("failed", "ValueError: no stock"),
        ("succeeded", ""),
    ]


def test_timeout_with_a_leftover_thread_is_logged_once_and_keeps_its_traceback(cluster):
    node = cluster.start_node()
    cluster.add("slow", "leave_a_thread", every=3600, isolation="own", run_timeout_seconds=1)

    assert cluster.wait_for_run("slow", state="failed")["reason"] == "timeout"

    assert node.terminate() == 0
    assert node.text.count("of schedule slow failed") == 1
    (row,) = cluster.database.rows("SELECT traceback FROM distcron_runoutput")
    assert "in leave_a_thread" in row["traceback"]


def test_second_signal_ends_a_node_whose_log_handler_hangs(cluster):
    node = cluster.start_node(**NEXT_RELEASE, DISTCRON_SYSTEM_BLOCK_LOGGING="1")
    cluster.add("held", "hold", every=3600, arguments={"gate": str(cluster.gate())})
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")

    node.send(signal.SIGTERM)
    node.wait_for_repeats()
    node.send(signal.SIGINT)

    assert node.wait() == 130
