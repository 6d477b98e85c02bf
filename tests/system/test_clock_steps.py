"""Wall clocks of nodes and of the database that are wrong and then corrected."""

from datetime import UTC, datetime, timedelta

from tests.services import wait_for
from tests.services.faketime import faketime
from tests.services.postgres import PostgresCluster
from tests.system.cluster import PATIENCE_SECONDS, Cluster, environment, manage

DAY = 86_400


def set_offset(clock_file, seconds):
    draft = clock_file.with_suffix(".new")
    draft.write_text(f"{seconds:+d}")
    draft.replace(clock_file)


class SteppedPostgres(PostgresCluster):
    def __init__(self):
        super().__init__()
        self.clock_file = self.folder / "clock"
        set_offset(self.clock_file, 0)

    def command(self):
        # After the change of user, which cannot share the library's state with root.
        command = super().command()
        program = command.index("-D") - 1
        variables = [f"{name}={value}" for name, value in faketime(self.clock_file).items()]
        return [*command[:program], "env", *variables, *command[program:]]


def test_schedule_continues_after_the_database_clock_is_corrected_backwards(stack):
    postgres = stack.enter_context(SteppedPostgres())
    manage(environment(postgres.url), "migrate", "--verbosity", "0", seconds=300)
    cluster = stack.enter_context(Cluster(postgres, template="distcron"))
    node = cluster.start_node()
    cluster.add("quick", "touch", every=1)
    cluster.wait_for_run("quick", state="succeeded")
    in_an_hour = datetime.now(UTC) + timedelta(hours=1)

    def ran():
        return [mark.scheduled_at for mark in cluster.marks() if mark.kind == "effect"]

    set_offset(postgres.clock_file, 7200)
    wait_for(lambda: max(ran()) > in_an_hour, PATIENCE_SECONDS, "a run in the future")
    cluster.pass_seconds(2)
    set_offset(postgres.clock_file, 0)
    corrected_at = datetime.now(UTC)
    wait_for(
        lambda: sum(corrected_at < at < in_an_hour for at in ran()) >= 3,
        PATIENCE_SECONDS,
        "runs in the present",
    )

    assert [round(event["seconds"], -2) for event in node.events("clock_stepped")] == [7200, -7200]
    assert node.events("replanned", schedule="quick")
    times = ran()
    assert len(times) == len(set(times))


def test_node_runs_while_its_host_clock_is_a_month_behind(cluster, tmp_path):
    clock_file = tmp_path / "clock"
    set_offset(clock_file, -30 * DAY)
    node = cluster.start_node(**faketime(clock_file))
    cluster.add("quick", "touch", every=1)

    def row():
        return cluster.node_row(node.ids()[-1])

    cluster.wait_for_run("quick", count=5, state="succeeded")
    wait_for(lambda: "host clock is off" in row()["alert"], PATIENCE_SECONDS, "the warning")
    set_offset(clock_file, 0)
    wait_for(lambda: not row()["alert"], PATIENCE_SECONDS, "the warning to clear")

    assert cluster.finish_and_check(lag_seconds=PATIENCE_SECONDS) == []
    assert max(run["finished_at"] for run in cluster.runs()) < datetime.now(UTC) + timedelta(days=1)
