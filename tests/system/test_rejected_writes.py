"""Real nodes whose database rejects some of their writes, or all."""

import json

import pytest

from tests.services import wait_for
from tests.services.mysql import MariaServer
from tests.system.cluster import PATIENCE_SECONDS, Cluster, Node, environment, manage, next_second

REJECT = """
CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no'; END $$;
CREATE TRIGGER reject BEFORE UPDATE ON distcron_run
FOR EACH ROW WHEN ({}) EXECUTE FUNCTION reject();
"""


def execute(cluster, postgres, sql):
    with postgres.connect(cluster.database.url.rpartition("/")[2]) as connection:
        connection.execute(sql)


def encoding_finding(env):
    report = json.loads("".join(manage(env, "schedulerctl", "doctor", "--json")))
    return next(each for each in report["findings"] if each["code"] == "database.encoding")


def test_a_result_outside_the_encoding_of_postgresql_stops_nothing(postgres, stack):
    with postgres.connect("postgres") as connection:
        connection.execute("CREATE DATABASE ascii ENCODING SQL_ASCII LOCALE 'C' TEMPLATE template0")
    manage(environment(f"{postgres.url.rpartition('/')[0]}/ascii"), "migrate", "--verbosity", "0")
    cluster = stack.enter_context(Cluster(postgres, template="ascii"))
    cluster.start_node()
    cluster.add("plain", "touch", every=1)
    cluster.add("party", "print_unicode", every=1)
    run = cluster.wait_for_run("party", count=2, state="succeeded")
    assert run["result"] == "caf\\xe9"
    cluster.wait_for_run("plain", count=3, state="succeeded")
    assert "SQL_ASCII" in encoding_finding(cluster.env)["text"]


def test_output_outside_the_character_set_of_mariadb_stops_nothing(tmp_path, stack):
    server = stack.enter_context(MariaServer())
    with server.cursor() as cursor:
        cursor.execute("ALTER DATABASE distcron CHARACTER SET utf8mb3")
    env = environment(server.url, DISTCRON_SYSTEM_EFFECTS=str(tmp_path / "effects"))
    manage(env, "migrate", "--verbosity", "0")
    for key, job in (("party", "print_unicode"), ("plain", "touch")):
        manage(
            env, "schedulerctl", "add", key, f"tests.system.app.{job}", "--set=interval_seconds=1"
        )
    node = Node("node", tmp_path, env, "--log", "json", "-v", "2")
    stack.callback(node.close)
    for key in ("party", "plain"):
        wait_for(
            lambda key=key: len(node.events("run_finished", schedule=key, state="succeeded")) > 2,
            PATIENCE_SECONDS,
            f"three runs of {key}",
        )
    with server.cursor() as cursor:
        cursor.execute("SELECT output FROM distcron.distcron_runoutput")
        assert cursor.fetchone()[0].startswith("done \\U0001f389\n")
    assert "utf8mb3" in encoding_finding(env)["text"]


def test_a_run_whose_start_is_rejected_fails_and_the_node_continues(cluster, postgres):
    node = cluster.start_node()
    bad = cluster.add("bad", "touch", every=1, first=next_second(3))
    execute(cluster, postgres, REJECT.format(f"NEW.schedule_id = {bad} AND NEW.state = 'running'"))
    cluster.add("plain", "touch", every=1)
    run = cluster.wait_for_run("bad", count=5, state="failed")
    assert (run["reason"], run["error"]) == ("rejected", "no")
    cluster.wait_for_run("plain", count=5, state="succeeded")
    assert node.terminate() == 0


@pytest.mark.parametrize(
    "breakage",
    [
        REJECT.format("true"),
        "ALTER TABLE distcron_run RENAME COLUMN progress_percent TO gone",
        "ALTER TABLE distcron_maintenance RENAME TO gone",
    ],
    ids=["every write", "the claim", "the sweep"],
)
def test_a_node_that_makes_no_progress_leaves_and_exits(make_cluster, postgres, breakage):
    cluster = make_cluster(config={"DRAIN_SECONDS": 1})
    node = cluster.start_node()
    for key in ("first", "second"):
        cluster.add(key, "touch", every=1)
    cluster.wait_for_run(state="succeeded")
    execute(cluster, postgres, breakage)
    assert node.wait() == 1
    assert "loop_stalled" in node.text
    assert cluster.node_row(node.ids()[0])["state"] == "left"
