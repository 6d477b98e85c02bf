"""The steps of the parent of ``--hot-restart``, and the releases that its nodes get."""

import json
import os
import shutil
import sys

import pytest

from distcron_app.management.parent import posix
from distcron_app.management.parent.alarm import AlarmPlan
from distcron_app.management.parent.plan import HotRestartPlan
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.releases import find_release_links
from tests.unit.management.parent.fake_children import Family


@pytest.fixture
def root(tmp_path):
    deploy(tmp_path, 1)
    return tmp_path


@pytest.fixture
def family(root):
    return start(root)


def deploy(root, number):
    (root / f"releases/{number}/venv/bin").mkdir(parents=True)
    (root / f"releases/{number}/venv/pyvenv.cfg").touch()
    (root / "current").unlink(missing_ok=True)
    (root / "current").symlink_to(f"releases/{number}")


def command(root, line, **variables):
    variables = {name: value.replace("~", str(root)) for name, value in variables.items()}
    return Invocation(line.replace("~", str(root)).split(), variables, str(root / "releases/1"))


def start(root, line="python ~/current/manage.py", alarm=None, server=False, **plan):
    node = command(root, line)
    hot = HotRestartPlan("parent", find_release_links(node), alarm)
    family = Family(node=node, hot_restart=hot, server=server, load_limit_seconds=120, **plan)
    family.report(ready=True)
    return family


def request_restart(family, node, number=1, **options):
    node.fields["restart"] = {"id": number, **options}
    family.after(0)


def replace(family, **options):
    old = family.node
    request_restart(family, old, **options)
    family.report(ready=True)
    return old


def release(child):
    return int(os.path.basename(child.command.directory))


@pytest.mark.parametrize(
    ("line", "variables"),
    [
        ("python ~/current/manage.py", {"PATH": "~/releases/1/venv/bin:/bin"}),
        ("~/current/venv/bin/python manage.py", {}),
        ("~/releases/1/venv/bin/python ~/current/manage.py", {}),
        ("python manage.py", {"PWD": "~/current"}),
        ("python -m django", {"PYTHONPATH": "~/current"}),
        ("python -m django --pythonpath=~/current", {}),
        ("python -m django --pythonpath ~/current", {}),
    ],
)
def test_every_path_follows_a_link_that_one_of_them_passes_through(root, line, variables):
    first = command(root, line, **variables)
    links = find_release_links(first)
    deploy(root, 2)
    shutil.rmtree(root / "releases/1")
    pinned = links.pin(first, links.read_again())
    expected = repr(first).replace("/current", "/releases/2").replace("releases/1", "releases/2")
    assert (repr(pinned), links.missed_by(pinned)) == (expected, None)


@pytest.mark.parametrize(
    "line", ["python manage.py", "python ~/releases/1/manage.py", "python -m django"]
)
def test_a_command_that_bypasses_the_link_is_refused_once_it_has_moved(root, line):
    family = start(root, line)
    replace(family)
    deploy(root, 2)
    request_restart(family, family.node, 2)
    assert family.nodes[1].messages == [{"failed": 2, "error": "release_pinned"}]


def test_a_relative_path_through_the_link_stays_on_its_release(root):
    first = Invocation(["python", "current/manage.py", "--name", "current"], {}, str(root))
    links = find_release_links(first)
    deploy(root, 2)
    pinned = links.pin(first, links.followed)
    assert pinned.arguments[1:] == [f"{root}/releases/1/manage.py", "--name", "current"]


def test_the_old_node_is_retired_only_when_the_new_one_is_ready(family, root):
    old = family.node
    deploy(root, 2)
    request_restart(family, old)
    family.after(60)
    assert (old.messages, list(map(release, family.nodes))) == ([], [1, 2])
    family.report(ready=True)
    assert family.after(86_400) is None
    assert (old.messages, old.signals, old.code) == ([{"retire": None}], [], None)
    assert (family.exit(old, 0), family.after(60), len(family.nodes)) == (None, None, 2)


def test_a_limit_also_reaches_the_nodes_that_were_retired_before(family):
    first, second = replace(family), replace(family, drain_seconds=5)
    assert first.messages[-1] == second.messages[-1] == {"retire": 5}


def test_an_error_before_the_command_is_read_from_a_second_load(family):
    old = family.node
    request_restart(family, old)
    family.exit(family.node, 1)
    family.node.stderr.write(b"SyntaxError")
    assert family.exit(family.node, 1) is None
    assert old.messages == [{"failed": 1, "error": "", "stderr": "SyntaxError", "code": 1}]
    assert (family.after(60), len(family.nodes), old.signals) == (None, 3, [])


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "script",
    [
        "BANK = {'PASSWORD': 'kq7Zp2Vw'}",
        "import os; os.environ['BANK_TOKEN'] = 'kq7Zp2Vw'",
        "from django.conf import settings; settings.configure(BANK_API_KEY='kq7Zp2Vw')",
    ],
)
def test_the_second_load_masks_the_secrets_that_only_its_release_has(root, script):
    (root / "current/manage.py").write_text(f"{script}\nraise ValueError('kq7Zp2Vw\\nmore')")
    family = start(root, f"{sys.executable} ~/current/manage.py")
    request_restart(family, family.node)
    family.exit(family.node, 1)
    family.node.environment["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))
    with posix.scratch_file(family.node.input) as stdin:
        probe = posix.Node(family.node.command, stdin=stdin)
    code = probe.process.wait(60)
    family.report(**probe.report())
    probe.close()
    family.exit(family.node, code)
    assert (code, family.nodes[0].messages[0]["error"]) == (1, "ValueError: ••••")


def test_a_load_that_hangs_is_killed(family):
    old = family.node
    request_restart(family, old)
    family.after(120)
    assert old.messages == [{"failed": 1, "error": "node_not_ready", "code": 137}]


def test_a_candidate_takes_the_place_of_a_node_that_has_crashed(family):
    old = family.node
    request_restart(family, old)
    family.exit(old, 137)
    family.after(5)
    family.report(ready=True)
    assert (family.after(60), len(family.nodes)) == (None, 2)


def test_a_node_that_crashes_right_after_its_request_is_still_replaced(family, root):
    deploy(root, 2)
    family.node.fields["restart"] = {"id": 1}
    family.exit(family.node, 1)
    family.report(ready=True)
    family.after(60)
    assert list(map(release, family.nodes)) == [1, 2]


def test_after_a_crash_the_last_good_release_and_the_present_one_take_turns(family, root):
    replace(family)  # A retired node must not count as a running one.
    deploy(root, 2)
    for _ in range(3):
        family.exit(family.node, 1)
        family.after(30)
    assert list(map(release, family.nodes[2:])) == [1, 2, 1]


def test_after_a_crash_a_deleted_release_is_not_tried(family, root):
    deploy(root, 2)
    shutil.rmtree(root / "releases/1")
    family.exit(family.node, 1)
    family.after(30)
    assert list(map(release, family.nodes)) == [1, 2]


def test_a_stop_drains_every_node_and_reports_the_jobs_that_it_has_cut_off(family):
    retired, current = replace(family), family.node
    request_restart(family, current, 2)
    family.send("SIGTERM")
    assert [node.signals for node in family.nodes] == [["SIGTERM"]] * 3
    family.exit(family.node, 143)
    family.exit(retired, 3)
    assert (family.exit(current, 0), len(family.nodes)) == (3, 3)


def test_draining_the_current_node_spares_the_retired_ones_and_starts_another(family):
    retired = replace(family)
    assert (family.exit(family.node, 0), family.after(60), retired.signals) == (None, None, [])
    assert len(family.nodes) == 3
    family.report(ready=True)
    assert family.exit(retired, 0) is None
    assert (family.exit(family.node, 0), len(family.nodes)) == (0, 3)


def test_a_hangup_reaches_the_server_and_is_kept_until_a_node_has_acted_on_it(root):
    family = start(root, server=True)
    family.send("SIGHUP")
    family.exit(family.node, 137)
    family.after(1)
    family.report(ready=True)
    request_restart(family, family.node)
    family.send("SIGHUP")  # The candidate may have read the files already.
    family.report(ready=True)
    replace(family)
    family.after(60)
    assert [node.messages.count({"hangup": True}) for node in family.nodes] == [1, 1, 1, 0]
    assert family.server.signals == ["SIGHUP"] * 2


def test_a_hangup_wakes_a_sleeper_beside_a_retired_node(root):
    family = start(root, sleeps=True)
    replace(family)
    family.fall_asleep(root / "pipe")
    family.after(1)
    family.send("SIGHUP")
    family.report(ready=True)
    assert "sleeper" in family.nodes[2].environment.values()
    assert family.nodes[2].messages == [{"hangup": True}]


def test_a_failed_restart_is_alerted_at_once_from_the_release_that_works(root):
    sent = root / "releases/2/request"
    with open(root / "state", "wb", buffering=0) as state:
        plan = {"sender": None, "request": {}, "state_file": state.fileno(), "failing_seconds": 0}
        family = start(root, alarm=AlarmPlan(**plan))
        deploy(root, 2)
        replace(family)
        family.report(project={"sender": ["sh", "-c", "cat >request"]})
        family.report(failed_restart={"id": 2, "error": "broken"})
        state.write(b"an open alert")
        for seconds in (0, 60, 0):
            family.after(seconds)
        assert json.loads(sent.read_text())["failure"]["error"] == "broken"
        replace(family)
        family.after(10)
        family.after(0)
        assert json.loads(sent.read_text())["failure"] is None


def test_a_deleted_working_directory_has_no_links(root, monkeypatch):
    monkeypatch.chdir(root / "releases/1")
    shutil.rmtree(root / "releases/1")
    assert find_release_links(Invocation(["python", "manage.py"], {})) == ((), ())
