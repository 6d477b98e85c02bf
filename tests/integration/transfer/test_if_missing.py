"""``--if-missing`` lets an entry point ship a schedule that its users may edit."""

import pytest

from distcron_app.models import AuditEntry, ChainLink, Schedule
from distcron_app.transfer.other_schedulers import scheduler_tables
from tests.factories import make_schedule
from tests.integration.import_builders import import_file, outcomes, run_import, tables_of
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

JOB = "project.demo.heartbeat"
ADD = ("add", "nightly", JOB, "0 3 * * *", "--if-missing")


def entry(key, *lines):
    return "\n  ".join([f"- key: {key}", f"job: {JOB}", "cron: 0 3 * * *", *lines]) + "\n"


@pytest.fixture
def load(tmp_path):
    def load(*entries, flags=("--if-missing",)):
        return import_file("import", tmp_path / "a.yaml", "schedules:\n" + "".join(entries), *flags)

    return load


def edit(key):
    assert ctl("edit", key, "--set", "notes=ours", "--set", "cron=30 5 * * *").code == 0
    return list(Schedule.objects.filter(key=key).values())


def test_add_creates_the_schedule_once_and_keeps_an_edit():
    assert ctl(*ADD, "--json").data["created"] is True
    edited, entries = edit("nightly"), AuditEntry.objects.count()

    again = ctl(*ADD, "--json")

    assert (again.code, again.error, again.data["created"]) == (0, "", False)
    assert again.data["words"] == "At 05:30 every day"
    assert list(Schedule.objects.values()) == edited
    assert AuditEntry.objects.count() == entries


@pytest.mark.parametrize("values", [{"state": "paused"}, {"defined_in": "shop.jobs"}])
def test_add_leaves_any_existing_schedule_alone(values):
    make_schedule("nightly", **values)
    before = list(Schedule.objects.values())

    answer = ctl(*ADD)

    assert answer.code == 0
    assert "exists already, and was not changed" in answer.out + answer.error
    assert list(Schedule.objects.values()) == before


def test_add_without_the_flag_still_refuses_an_existing_key():
    ctl(*ADD)
    assert ctl(*ADD[:-1]).code == 5


def test_a_document_adds_its_new_schedules_and_keeps_the_others(load):
    load(entry("a"))
    edited = edit("a")

    assert outcomes(load(entry("a"), entry("b"))) == [("unchanged", "a"), ("created", "b")]
    assert list(Schedule.objects.filter(key="a").values()) == edited
    assert outcomes(load(entry("a"), flags=())) == [("changed", "a")]


def test_a_kept_schedule_gains_only_the_links_to_new_schedules(load):
    load(entry("a", "starts: [{event: succeeded, key: b}]"), entry("b"), entry("ours"))
    ChainLink.objects.update(follower=Schedule.objects.get(key="ours"))
    links = "starts: [{event: succeeded, key: b}, {event: succeeded, key: c}]"

    load(entry("a", links), entry("b"), entry("c"))

    assert sorted(ChainLink.objects.values_list("follower__key", flat=True)) == ["c", "ours"]


def test_a_crontab_keeps_an_edit(tmp_path, settings):
    settings.DISTCRON = settings.DISTCRON | {"SHELL_COMMANDS": ["/bin/echo"]}
    words = ("import-crontab", tmp_path / "crontab", "0 3 * * * /bin/echo a\n", "--if-missing")
    import_file(*words)
    edited = edit("echo")

    assert outcomes(import_file(*words)) == [("unchanged", "echo")]
    assert list(Schedule.objects.values()) == edited


class TestChainedLine:
    @pytest.fixture
    def load_line(self, tmp_path, settings):
        settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["check"]}

        def load(letters, hour=2, flags=("--if-missing",)):
            line = f"0 {hour} * * * " + " && ".join(
                f"python manage.py check {each}" for each in letters
            )
            answer = import_file("import-crontab", tmp_path / "crontab", line, *flags)
            assert answer.code == 0
            return answer

        return load

    def chains(self):
        """Return the labels of the commands that each active line runs, in order."""
        following = {link.schedule: link.follower for link in ChainLink.objects.all()}

        def labels(row):
            return row.arguments["args"][0] + labels(following.get(row)) if row else ""

        return [labels(row) for row in Schedule.objects.filter(kind="cron", state="active")]

    @pytest.mark.parametrize(
        "versions", ["ab acb", "abc ac", "abc ab", "ab a", "abc acb", "ab ba", "ab abc abdc"]
    )
    def test_a_changed_line_stays_as_a_whole(self, load_line, versions):
        *earlier, changed = versions.split()
        for each in earlier:
            load_line(each)
        rows = list(Schedule.objects.values())

        assert "without --if-missing" in load_line(changed).error
        assert (self.chains(), list(Schedule.objects.values())) == (earlier[-1:], rows)
        load_line(changed, flags=())
        assert self.chains() == [changed]

    def test_appended_commands_are_added_once(self, load_line):
        for line in ("a", "ab", "abc", "abc"):
            assert "--if-missing" not in load_line(line).error
            assert self.chains() == [line]

    def test_a_deleted_step_returns(self, load_line):
        load_line("abc")
        Schedule.objects.get(arguments__args=["b"]).delete()
        load_line("abc")
        assert self.chains() == ["abc"]

    def test_a_line_without_a_match_is_new_and_the_old_one_is_reported(self, load_line):
        load_line("ab")
        assert "--pause-removed" in load_line("ba", hour=3).error
        load_line("ba", hour=3, flags=("--if-missing", "--pause-removed"))
        assert self.chains() == ["ba"]


@pytest.mark.django_db(transaction=True)
def test_a_repeated_import_from_beat_keeps_an_edit_and_the_source_disabled():
    tasks = scheduler_tables._PeriodicTask
    with tables_of(tasks, scheduler_tables._Interval, scheduler_tables._Changes):
        interval = scheduler_tables._Interval.objects.create(every=5, period="minutes")
        tasks.objects.create(
            name="check", task=JOB, interval_id=interval.pk, enabled=True, one_off=False
        )
        words = ("import-celery-beat", "--disable-source", "--if-missing")
        assert outcomes(run_import(*words)) == [("created", "check")]
        assert ctl("edit", "check", "--set", "interval_seconds=900").code == 0

        again = run_import(*words)

        assert (again.code, outcomes(again)) == (0, [("unchanged", "check")])
        assert Schedule.objects.values_list("interval_seconds", "state").get() == (900, "active")
        assert not tasks.objects.get().enabled
