"""``schedulerctl locks``: listing, inspecting, releasing and terminal output."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from django.conf import settings
from django.test import override_settings

from distcron_app.locks.base import new_owner_token
from distcron_app.management.cli.output.console import display_width
from distcron_app.models import AuditEntry, Run, Schedule
from tests.factories import make_invoice_schedule, make_node, make_past_run
from tests.integration.lock_rows import NO_REDIS, ODD, hold, is_held, remove_ttl
from tests.integration.schedulerctl import Answer, ctl
from tests.messages import has_terms
from tests.terminal import read_terminal

ROOT = Path(__file__).resolve().parents[3]
TOKEN = "f" * 32

pytestmark = pytest.mark.django_db


@pytest.fixture
def running(namespace: str) -> Run:
    """Return an active run whose schedule's lock is held."""
    schedule = make_invoice_schedule()
    Schedule.objects.filter(pk=schedule.pk).update(fencing_token=4712)
    run = make_past_run(
        schedule, "running", owner_token=TOKEN, node=make_node("web-1"), fencing_token=4712
    )
    hold(f"schedule:{schedule.pk}", TOKEN, holder="web-1", namespace=namespace)
    return run


def release(*words: str) -> Answer:
    return ctl("locks", "release", *words, "--reason", "node hangs", "--yes")


class TestList:
    def test_shows_holder_run_fencing_token_and_verdict(self, running: Run) -> None:
        header, row = ctl("locks").lines

        assert header.split() == ["NAME", "HOLDER", "RUN", "AGE", "TTL", "FENCING", "STATUS"]
        assert row.split()[:4] == ["invoice-close", "web-1", "ffffffff…", str(running.pk)]
        assert row.endswith("4712  ✔ healthy")

    def test_wide_shows_level_node_renewals_owner_and_why(self, running: Run) -> None:
        header, row = ctl("locks", "--wide").lines

        for title in ("LOCK", "LEVEL", "NODE", "RENEWALS", "OWNER", "REASON"):
            assert title in header.split()
        assert f"schedule:{running.schedule_id}  standard" in row
        assert "web-1, alive" in row
        assert TOKEN in row
        assert "run is active" in row

    def test_a_stuck_lock_says_how_to_end_it(self, namespace: str) -> None:
        hold(f"name:{ODD}", TOKEN, holder="web-1", namespace=namespace)
        remove_ttl(f"name:{ODD}", namespace)

        answer = ctl("locks", "--no-header")

        assert answer.out.split()[-3:] == ["-", "✖", "STUCK"]
        assert "none" in answer.out.split()
        assert "no TTL" in answer.error and f"locks release 'name:{ODD}' --reason" in answer.error

    def test_json_reports_which_levels_respond(self, running: Run) -> None:
        document = ctl("locks", "--json").data

        standard = document["levels"][0]
        assert standard.pop("ping_ms") >= 0
        assert standard == {
            "name": "standard",
            "backend": "redis",
            "answers": True,
            "problem": "",
            "members": [],
        }
        assert [lock["run"] for lock in document["locks"]] == [running.pk]

    def test_a_level_that_is_down_hides_no_other_and_exits_with_6(self) -> None:
        config = {"LOCK_BACKEND": "redis", "LOCK_LEVELS": {"local": ["memory"]}}
        with override_settings(CACHES=NO_REDIS, DISTCRON=config):
            answer = ctl("locks", "--json")

        assert answer.code == 6
        assert answer.data["locks"] == []
        assert [level["answers"] for level in answer.data["levels"][:2]].count(False) == 1
        assert has_terms(answer.error, ("'redis'", "unavailable", "ConnectionError"))

    def test_a_single_responding_level_is_not_a_failure(self) -> None:
        config = {"LOCK_BACKEND": "redis", "LOCK_LEVELS": {"local": ["memory"]}}
        with override_settings(CACHES=NO_REDIS, DISTCRON=config):
            answer = ctl("locks", "--level", "local", "--json")

        assert (answer.code, answer.error) == (0, "")
        assert [level["name"] for level in answer.data["levels"]] == ["local"]

    def test_a_level_that_is_asked_for_is_never_left_out(self) -> None:
        config = {"LOCK_BACKEND": "memory", "LOCK_LEVELS": {"spare": ["redis"]}}
        with override_settings(CACHES=NO_REDIS, DISTCRON=config):
            every, spare = ctl("locks"), ctl("locks", "--level", "spare")

        assert (every.code, spare.code) == (0, 6)
        assert spare.error.startswith("Lock backend 'redis': unavailable")

    def test_an_unknown_level_names_the_known_ones(self, namespace: str) -> None:
        answer = ctl("locks", "--level", "stadnard")

        assert answer.code == 2
        assert answer.error.startswith("Lock level 'stadnard'")

    def test_only_the_locks_of_a_level(self, running: Run) -> None:
        config = settings.DISTCRON | {"LOCK_LEVELS": {"local": ["memory"]}}
        with override_settings(DISTCRON=config):
            answer = ctl("locks", "--level", "local", "--json")

        assert answer.data["locks"] == []


class TestTtl:
    @pytest.mark.parametrize("by", ["key", "name"])
    def test_shows_one_lock_by_key_or_name(self, running: Run, by: str) -> None:
        name = {"key": "invoice-close", "name": f"schedule:{running.schedule_id}"}[by]

        answer = ctl("locks", "ttl", name)

        assert answer.code == 0
        shown = dict(line.split("  ", 1) for line in answer.lines)
        assert shown["lock"].strip() == f"invoice-close (schedule:{running.schedule_id})"
        assert shown["node"].strip() == "web-1, alive"
        assert shown["run"].strip() == f"{running.pk}, running"
        assert shown["status"].strip().startswith("healthy")
        assert 0 < float(shown["TTL"].split("/")[0]) <= 30

    @pytest.mark.parametrize("name", [ODD, f"name:{ODD}"])
    def test_shows_a_public_lock_by_its_text(self, namespace: str, name: str) -> None:
        hold(f"name:{ODD}", TOKEN, holder="app-7", namespace=namespace)

        facts = ctl("locks", "ttl", name, "--json").data["lock"]

        assert (facts["name"], facts["holder"], facts["schedule"]) == (f"name:{ODD}", "app-7", None)
        assert 0 < facts["ttl_ms"] <= 30_000

    def test_an_unknown_name_lists_the_held_locks(self, running: Run) -> None:
        answer = ctl("locks", "ttl", "invoice-clsoe")

        assert (answer.code, answer.out) == (4, "")
        assert has_terms(answer.error, ("'invoice-clsoe'", "not held", "invoice-close"))

    def test_without_locks_says_that_none_is_held(self, namespace: str) -> None:
        make_invoice_schedule()

        assert "No locks" in ctl("locks", "ttl", "invoice-close").error

    def test_a_name_of_two_locks_is_refused_with_both(self, namespace: str) -> None:
        schedule = make_invoice_schedule("export")
        for name in (f"schedule:{schedule.pk}", "name:export"):
            hold(name, TOKEN, holder="web-1", namespace=namespace)

        answer = ctl("locks", "ttl", "export")

        assert answer.code == 2
        assert f"'schedule:{schedule.pk}'" in answer.error and "'name:export'" in answer.error


class TestRelease:
    def test_takes_the_lock_and_the_run_and_is_audited(self, running: Run) -> None:
        answer = release("invoice-close")

        assert answer.code == 0
        assert answer.out.startswith("invoice-close: ")
        assert re.findall(r"\d+", answer.out) == [str(running.pk), "4713"]
        running.refresh_from_db()
        assert (running.state, running.reason) == ("lost", "released")
        assert not is_held(f"schedule:{running.schedule_id}")
        entry = AuditEntry.objects.get()
        assert (entry.via, entry.verb, entry.reason) == ("cli", "release_lock", "node hangs")
        assert entry.actor.startswith("cli:")

    def test_previews_the_effects(self, running: Run) -> None:
        error = release("invoice-close").error

        assert "web-1 is alive" in error
        assert f"Run {running.pk}" in error and "as lost" in error and "not be restarted" in error
        assert "The fencing token becomes 4713." in error

    def test_a_dry_run_says_it_too_and_releases_nothing(self, running: Run) -> None:
        answer = ctl("locks", "release", "invoice-close", "--reason", "node hangs", "--dry-run")

        assert (answer.code, answer.out) == (0, "")
        assert "The fencing token becomes 4713." in answer.error
        assert is_held(f"schedule:{running.schedule_id}")
        assert not AuditEntry.objects.exists()

    def test_a_run_that_may_repeat_is_queued_again(self, running: Run) -> None:
        Run.objects.filter(pk=running.pk).update(delivery="at_least_once")

        document = release("invoice-close", "--json").data

        assert document["released"] == {
            "name": f"schedule:{running.schedule_id}",
            "level": "standard",
            "schedule": "invoice-close",
            "was_held": True,
            "problem": "",
            "fencing_token": 4713,
            "requeued": [running.pk],
            "lost": [],
        }

    @pytest.mark.parametrize("name", [ODD, f"name:{ODD}"])
    def test_a_public_lock_is_released_by_its_text(self, namespace: str, name: str) -> None:
        hold(f"name:{ODD}", TOKEN, holder="app-7", namespace=namespace)

        answer = release(name)

        assert (answer.code, answer.out) == (0, f"name:{ODD}: The lock is released.\n")
        assert not is_held(f"name:{ODD}")
        assert AuditEntry.objects.get().object_type == "lock"

    def test_a_lock_without_a_ttl_is_released(self, namespace: str) -> None:
        hold("name:orphan", TOKEN, holder="", namespace=namespace)
        remove_ttl("name:orphan", namespace)

        assert release("orphan").code == 0
        assert not is_held("name:orphan")

    def test_without_yes_and_terminal_nothing_is_released(self, running: Run) -> None:
        answer = ctl("locks", "release", "invoice-close", "--reason", "node hangs")

        assert answer.code == 5
        assert "'invoice-close'" in answer.error and "--yes" in answer.error
        assert is_held(f"schedule:{running.schedule_id}")
        assert not AuditEntry.objects.exists()

    @pytest.mark.parametrize("reason", ["", "  "])
    def test_an_empty_reason_is_refused(self, running: Run, reason: str) -> None:
        answer = ctl("locks", "release", "invoice-close", "--reason", reason, "--yes")

        assert (answer.code, answer.error.split()[0]) == (2, "--reason")
        assert is_held(f"schedule:{running.schedule_id}")

    def test_an_unknown_name_releases_nothing(self, running: Run) -> None:
        answer = release("nope")

        assert answer.code == 4
        assert has_terms(answer.error, ("'nope'", "not held", "invoice-close"))
        assert not AuditEntry.objects.exists()

    def test_an_idle_schedule_has_no_lock_to_release(self, running: Run) -> None:
        make_invoice_schedule("mail-digest")

        assert release("mail-digest").code == 4

    def test_a_user_without_the_permission_is_refused(
        self, running: Run, django_user_model: type
    ) -> None:
        django_user_model.objects.create_user("siti")  # type: ignore[attr-defined]

        answer = release("invoice-close", "--user", "siti")

        assert answer.code == 5
        assert "distcron.force_release_lock" in answer.error
        assert is_held(f"schedule:{running.schedule_id}")

    def test_while_redis_is_down_the_run_is_still_taken_from_its_node(self) -> None:
        with override_settings(CACHES=NO_REDIS, DISTCRON={"LOCK_BACKEND": "redis"}):
            run = make_past_run(
                make_invoice_schedule(), "running", owner_token=TOKEN, node=make_node("web-1")
            )

            answer = release("invoice-close")

        run.refresh_from_db()
        assert (answer.code, run.state) == (6, "lost")
        assert "TTL" in answer.out

    def test_while_redis_is_down_an_unknown_lock_is_not_called_free(self) -> None:
        with override_settings(CACHES=NO_REDIS, DISTCRON={"LOCK_BACKEND": "redis"}):
            answer = release("export")

        assert answer.code == 6
        assert answer.error.startswith("Lock backend 'redis': unavailable")


class OnTerminal:
    """A separate project whose locks are in the test Redis."""

    def __init__(self, folder: Path) -> None:
        self.namespace = f"test-{new_owner_token()}"
        self.environment = {
            "PATH": os.environ["PATH"],
            "DJANGO_SETTINGS_MODULE": "tests.system.settings",
            "DATABASE_URL": f"sqlite://{folder}/db.sqlite3",
            "DISTCRON_DATA_DIR": str(folder),
            "REDIS_URL": settings.CACHES["distcron"]["LOCATION"],
            "DISTCRON_SYSTEM_CONFIG": json.dumps({"NAMESPACE": self.namespace}),
            "DISTCRON_SYSTEM_EFFECTS": str(folder / "effects"),
            "PYTHONIOENCODING": "utf-8",
            "TERM": "xterm",
            "COLUMNS": "80",
        }
        subprocess.run(
            [sys.executable, "manage.py", "migrate", "--verbosity", "0"],
            env=self.environment,
            cwd=ROOT,
            check=True,
        )

    def hold(self, name: str, *, holder: str) -> None:
        """Take a lock that outlasts the start of a process on a busy machine."""
        hold(name, TOKEN, holder=holder, namespace=self.namespace, ttl_ms=600_000)

    def start(self, *words: str, out: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "manage.py", "schedulerctl", "locks", *words],
            env=self.environment,
            cwd=ROOT,
            stdin=out if os.isatty(out) else subprocess.DEVNULL,
            stdout=out,
            stderr=out,
        )

    def run(self, *words: str, answer: str = "") -> tuple[int, str]:
        """Run with all streams on one terminal; return the exit code and the output."""
        ours, theirs = pty.openpty()
        process = self.start(*words, out=theirs)
        os.close(theirs)
        os.write(ours, answer.encode())
        shown = b"".join(iter(lambda: read_terminal(ours), b""))
        os.close(ours)
        return process.wait(60), shown.decode().replace("\r\n", "\n")


@pytest.fixture(scope="module")
def migrated(tmp_path_factory: pytest.TempPathFactory, copy_database) -> OnTerminal:
    folder = tmp_path_factory.mktemp("ctl")
    copy_database(folder)
    return OnTerminal(folder)


@pytest.fixture
def project(migrated: OnTerminal, namespace: str) -> OnTerminal:
    migrated.namespace = namespace
    migrated.environment["DISTCRON_SYSTEM_CONFIG"] = json.dumps({"NAMESPACE": namespace})
    return migrated


@pytest.mark.tier("ci")
def test_the_table_fits_80_columns(project: OnTerminal) -> None:
    project.hold(
        "name:a-public-lock-with-quite-a-long-name-for-a-terminal",
        holder="a-node-with-a-long-name.shop.internal",
    )
    project.hold(f"name:{ODD}", holder="web-1")
    project.hold("schedule:88123", holder="web-1")

    code, shown = project.run("--no-color")

    assert code == 0
    lines = shown.splitlines()
    assert lines[0].split()[0] == "NAME"
    assert len(lines) == 4
    assert max(map(display_width, lines)) <= 80
    assert any(line.endswith("○ expiring") for line in lines)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("answer", "code", "held"), [("n\n", 5, True), ("y\n", 0, False)])
def test_a_terminal_is_asked_before_a_release(
    project: OnTerminal, answer: str, code: int, held: bool
) -> None:
    project.hold("name:asked", holder="web-1")

    ended, shown = project.run("release", "asked", "--reason", "test", "--no-color", answer=answer)

    assert ended == code, shown
    assert "Release the lock 'name:asked'? [y/N]" in shown
    with override_settings(DISTCRON={"LOCK_BACKEND": "redis", "NAMESPACE": project.namespace}):
        assert is_held("name:asked") is held


@pytest.mark.tier("ci")
def test_watch_appends_to_a_pipe_and_ends_with_ctrl_c(project: OnTerminal) -> None:
    project.hold("name:watched", holder="web-1")
    ours, theirs = os.pipe()
    process = project.start("--watch", "0.1", out=theirs)
    os.close(theirs)
    shown = b""
    while shown.count(b"name:watched") < 2:
        piece = read_terminal(ours)
        assert piece, shown.decode()
        shown += piece
    process.send_signal(signal.SIGINT)
    while piece := read_terminal(ours):
        shown += piece
    os.close(ours)

    assert process.wait(60) == 130
    assert b"\x1b" not in shown
    assert b"Traceback" not in shown
    assert has_terms(shown.decode().splitlines()[0], ("0.1 s", "Ctrl-C"))


@pytest.mark.tier("ci")
def test_watch_refreshes_a_terminal_in_place(project: OnTerminal) -> None:
    project.hold("name:watched", holder="web-1")
    ours, theirs = pty.openpty()
    process = project.start("--watch", "0.1", out=theirs)
    os.close(theirs)
    shown = b""
    while shown.count(b"name:watched") < 2:
        shown += read_terminal(ours)
    process.send_signal(signal.SIGINT)
    while piece := read_terminal(ours):
        shown += piece
    os.close(ours)

    assert process.wait(60) == 130
    assert shown.count(b"\x1b[H") >= 2
    assert b"Traceback" not in shown
