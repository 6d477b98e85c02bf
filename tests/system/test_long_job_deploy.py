"""The recipe in deploy/supervisor/long-jobs, under a real Supervisor."""

import getpass
import subprocess
import sys

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT
from tests.system.deployment import SUPERVISOR_FRAME, SUPERVISORD
from tests.system.next_release import NEXT_RELEASE

RECIPE = ROOT / "deploy" / "supervisor" / "long-jobs"


def test_long_job_finishes_on_the_old_node_while_the_new_one_takes_over(make_cluster, stack):
    # Without the recipe, this drain period would cut the job off at once.
    cluster = make_cluster(config={"DRAIN_SECONDS": 0})
    folder = cluster.folder
    programs = (RECIPE / "distcron-scheduler.conf").read_text()
    for shipped, local in {
        "/etc/distcron/env": f"{folder}/env",
        "/srv/distcron/current": str(ROOT),
        "$PWD/venv/bin/python": sys.executable,
        "/var/log/distcron": str(folder),
        "user=distcron": f"user={getpass.getuser()}",
        "startsecs=15": "startsecs=1",
    }.items():
        assert shipped in programs
        programs = programs.replace(shipped, local)
    (folder / "distcron.conf").write_text(programs)
    (folder / "supervisord.conf").write_text(SUPERVISOR_FRAME.format(folder=folder))
    (folder / "env").touch()
    config = ["-c", str(folder / "supervisord.conf")]
    supervisor = subprocess.Popen(
        [SUPERVISORD, *config], env=cluster.env, stdout=subprocess.DEVNULL
    )
    stack.callback(supervisor.wait, PATIENCE_SECONDS)
    stack.callback(supervisor.terminate)
    stack.callback(cluster.gate().touch)

    def switch():
        return subprocess.run(
            [RECIPE / "switch-scheduler", *config], capture_output=True, text=True
        )

    def wait_for_state(colour, state):
        status = ["supervisorctl", *config, "status", f"distcron-scheduler-{colour}"]
        wait_for(
            lambda: state in subprocess.run(status, capture_output=True, text=True).stdout,
            PATIENCE_SECONDS,
            f"{colour} to be {state}",
        )

    cluster.add("long", "cooperative", every=3600, arguments={"gate": str(cluster.gate())})
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")
    wait_for_state("blue", "RUNNING")
    (folder / "env").write_text("".join(f"{key}={value}\n" for key, value in NEXT_RELEASE.items()))

    assert switch().returncode == 0
    cluster.add("new", "added", every=1)
    cluster.wait_for_run("new", count=4, state="succeeded")
    refused = switch()
    assert (refused.returncode, "still draining" in refused.stderr) == (1, True)
    (run,) = cluster.runs("long", state="running")
    assert cluster.node_row(str(run["node_id"]))["state"] == "draining"

    cluster.gate().touch()
    assert cluster.wait_for_run("long", state="succeeded")["attempt"] == 1
    wait_for_state("blue", "EXITED")
    assert switch().returncode == 0
    wait_for_state("green", "EXITED")
