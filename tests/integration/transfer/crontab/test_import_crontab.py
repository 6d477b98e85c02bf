"""schedulerctl import-crontab and export-crontab."""

import io
import os
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.models import ChainLink, Schedule
from distcron_app.operations.edits import duplicate
from distcron_app.transfer.crontab.crontabs import read_crontab
from tests.factories import make_invoice_schedule
from tests.integration.import_builders import (
    OTHER_ENCODINGS,
    SAVED_FORMS,
    import_file,
    outcomes,
    report,
)
from tests.integration.schedulerctl import ctl
from tests.sizes import size
from tests.unit.jobs.registered_jobs import run

pytestmark = pytest.mark.django_db

MANAGE = "python manage.py clearsessions"
SHELL_JOB = "distcron.shell_command"


@pytest.fixture
def allow(settings):
    def allow(**values):
        settings.DISTCRON = settings.DISTCRON | values

    allow(SHELL_COMMANDS=["/bin/echo"], MANAGEMENT_COMMANDS=["clearsessions", "check"])
    return allow


@pytest.fixture
def load(tmp_path, allow):
    def load(content, *flags, name="crontab"):
        return import_file("import-crontab", tmp_path / name, content, *flags)

    return load


class TestManagementCommands:
    @pytest.mark.parametrize(
        ("command", "is_own"),
        [
            ("/v/bin/python -m shop check", True),
            ("flock -n /run/x.lock sh -c 'cd /app && python -m shop.manage check'", True),
            ("/v/bin/shop check", True),
            ("nice /v/bin/storectl check", True),
            ("python /app/manage-shop.py check", True),
            ("python -m shop export", False),
            ("python -m pip check", False),
            ("python manage_backups.py check", False),
            ("python -m", False),
        ],
    )
    def test_the_projects_own_entry_point(
        self, load, settings, monkeypatch, tmp_path, command, is_own
    ):
        settings.BASE_DIR, settings.SETTINGS_MODULE = tmp_path, "shop.settings"
        monkeypatch.setattr("__main__.__spec__", None)
        monkeypatch.setattr("sys.argv", ["/v/bin/storectl"])
        (tmp_path / "manage-shop.py").write_text("execute_from_command_line(sys.argv)")
        (tmp_path / "manage_backups.py").write_text("print(sys.argv)")
        load(f"0 3 * * * {command}")
        assert [each.arguments for each in Schedule.objects.all()] == [
            {"command": "check"}
        ] * is_own

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("command", "note"),
        [
            (f"cd /app && venv/bin/{MANAGE} >> cron.log 2>&1", "going to cron.log"),
            ("/app/venv/bin/python /app/manage.py clearsessions # 100% Ana's", ""),
            (f"source ~/venv/bin/activate; cd $HOME/app; {MANAGE}", "source ~/venv/bin/activate"),
            (f"cd /app || exit 1; . .env && {MANAGE} &>/dev/null", ". .env"),
            (f"(cd /app && {MANAGE}) > /var/log/x-$(date +\\%F) &", "cd /app"),
            (f"DRY_RUN=1 /usr/bin/env A='b c' {MANAGE}", "not carried over: A, DRY_RUN"),
            (f"export $(cat .env | xargs) && {MANAGE}", "without: export"),
            (f"bash -lc 'workon shop && {MANAGE}'", "workon shop"),
            (
                f"sudo -u web nice -n 19 ionice -c3 poetry run {MANAGE}",
                "sudo, nice, ionice, poetry",
            ),
            (f'su - web -c "{MANAGE}"', "without: su"),
            (f"docker compose -f p.yml exec -T web {MANAGE}", "without: docker"),
            (f"{MANAGE} 2>&1 | logger -t shop", "going to logger"),
            (f"{MANAGE} --settings shop.live", "not with shop.live"),
            (f"www-data cd /app && {MANAGE}", "not as www-data"),
            (f"{MANAGE} || true", ""),
            ("RUN='/v/bin/python /app/manage.py'; $RUN clearsessions", ""),
            ("python3.12 -W ignore -m django clearsessions", ""),
        ],
    )
    def test_common_forms_need_no_shell(self, load, command, note):
        answer = load(f"0 3 * * * {command}")

        assert outcomes(answer) == [("created", "clearsessions")]
        assert Schedule.objects.get().arguments == {"command": "clearsessions"}
        assert note in report(answer)

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        "command",
        [
            f"{MANAGE} --day $(date +\\%F)",
            f"{MANAGE} /data/*.csv",
            f"{MANAGE} > /srv/feed.xml 2>&1",
            f"{MANAGE} > /srv/catalog",
            f"{MANAGE} < input",
            f"{MANAGE} | gzip > x.gz",
            f"{MANAGE}%yes",
            f"echo yes | {MANAGE}",
            f"[ -f /primary ] && {MANAGE}",
            f"{MANAGE}; sleep 30; {MANAGE}",
            f"{MANAGE} && sleep 30 && {MANAGE}",
            f"{MANAGE} & {MANAGE}",
            f"set -e; {MANAGE}; {MANAGE}",
            "python manage.py dumpdata >> /backups/all",
        ],
    )
    def test_shell_behaviour_is_not_dropped(self, load, command):
        answer = load(f"0 3 * * * {command}")

        assert outcomes(answer) == [("refused", None)]
        assert "Needs a shell" in report(answer)

    def test_flock_and_timeout_become_policies(self, load):
        load("@daily flock -xn /tmp/a.lock timeout -k 5 10m ./manage.py check --tag 'a b'")

        row = Schedule.objects.get()
        assert row.arguments == {"command": "check", "args": ["--tag", "a b"]}
        assert (row.concurrency_key, row.overlap) == ("tmp-a-lock", "skip")
        assert row.run_timeout_seconds == 600

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("operator", "events"),
        [("&&", {"succeeded"}), ("||", {"failed"}), (";", {"succeeded", "failed"})],
    )
    def test_a_command_list_becomes_a_chain(self, load, operator, events):
        text = f"@daily cd /app && {MANAGE} {operator} python manage.py check"
        load(text)

        assert outcomes(load(text)) == [("unchanged", "clearsessions"), ("unchanged", "check")]
        assert set(map(str, ChainLink.objects.all())) == {
            f"clearsessions {e} → check" for e in events
        }
        assert Schedule.objects.get(key="check").kind == "manual"

    def test_importing_again_replaces_only_the_links_within_the_line(self, load):
        load(f"@daily {MANAGE} && python manage.py check")
        first = Schedule.objects.get(key="clearsessions")
        ChainLink.objects.create(schedule=first, follower=make_invoice_schedule("ours"))

        load(f"@daily {MANAGE}")

        assert str(ChainLink.objects.get()) == "clearsessions succeeded → ours"

    def test_a_chain_is_imported_whole_or_not_at_all(self, load):
        answer = load(f"@daily timeout 999999999d {MANAGE} && ./manage.py check")

        assert (answer.code, Schedule.objects.count()) == (3, 0)

    def test_the_printed_settings_are_sufficient(self, load, allow):
        text = "@daily ./manage.py digest daily\n@weekly ./manage.py digest weekly\n"
        text += "MODE=fast\nAPI_TOKEN=hush-hush\n@daily cd /srv && ./backup.sh\n"

        answer = load(text)

        assert (
            "DISTCRON[\"MANAGEMENT_COMMANDS\"] = ['clearsessions', 'check', 'digest']"
            in answer.error
        )
        assert "hush-hush" not in answer.out + answer.error
        assert "no management command 'digest'" in report(answer)
        allow(**answer.data["required_settings"])
        keys = ["digest-daily", "digest-weekly", "backup-sh"]
        assert outcomes(load(text)) == [("created", key) for key in keys]


class TestOtherCommands:
    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("text", "output"),
        [
            (
                "PATH=/srv/venv/bin:/usr/bin\n@daily /usr/bin/printenv PATH",
                "/srv/venv/bin:/usr/bin",
            ),
            ("@daily /usr/bin/printenv PATH", "/usr/bin:/bin"),
            ("DRY_RUN=1\n@daily /bin/sh -c 'echo dry=$DRY_RUN'", "dry=1"),
            ("HOME=/usr\n@daily pwd | cat", "/usr"),
            ("@daily pwd -P | cat", "{home}"),
            ("@daily (sleep 0.2; echo finished) &", "finished"),
            ("@daily (sleep 0.2; echo finished) & true", "finished"),
            ("SHELL=/bin/bash\nBASH_ENV={home}/env\n@daily printenv LOADED", "yes"),
            ("GREETING=Hello\n@daily read a; echo $GREETING $a%Ana%Siti", "Hello Ana"),
        ],
    )
    def test_runs_in_crons_environment(self, load, allow, tmp_path, monkeypatch, text, output):
        home = os.path.realpath(tmp_path)
        monkeypatch.setenv("HOME", home)
        (tmp_path / "env").write_text("export LOADED=yes")
        allow(SHELL_COMMANDS=["/bin/sh", "/bin/bash", "/usr/bin/printenv"])
        load(text.format(home=home), "--shell")

        outcome = run(SHELL_JOB, **Schedule.objects.get().arguments)

        assert outcome.output.strip() == output.format(home=home)

    @pytest.mark.parametrize(
        "arguments",
        [
            {"env": {"LD_PRELOAD": "/tmp/x.so"}},
            {"env": {"PATH": "/usr/bin:"}},
            {"env": {"LANG": "../../tmp/x"}},
            {"env": {"MODE": "slow"}},
            {"env": {"MODE=fast": ""}},
            {"cwd": "/srv/../tmp"},
            {"cwd": "~/uploads"},
        ],
    )
    def test_an_editor_cannot_go_beyond_the_allowlists(self, allow, arguments):
        allow(SHELL_ENVIRONMENT=["MODE=fast"], SHELL_DIRECTORIES=["/srv"])
        job = registry.get(SHELL_JOB)

        with pytest.raises(InvalidArguments):
            job.check({"argv": ["/bin/echo"], **arguments})
        with pytest.raises(InvalidArguments):
            job.function(None, argv=["/bin/echo"], **arguments)

    def test_a_password_is_reported_and_masked(self, load, allow):
        allow(SHELL_COMMANDS=["/bin/sh"])

        answer = load("PGPASSWORD=hush-hush\n@daily pg_dump -Fc | gzip > db.gz", "--shell")

        assert (answer.code, "PGPASSWORD looks secret" in report(answer)) == (0, True)
        for verb in ("export", "audit", "export-crontab"):
            assert "hush-hush" not in ctl(verb, "--json").out

    @pytest.mark.parametrize(
        "command",
        [
            "if [ -x /srv/a ]; then /srv/report.py; fi",
            "source /v/activate && sudo -u web $PY /srv/report.py > log",
            "sleep 5; flock -n /tmp/l -c 'A=1 python3 -u report.py'",
        ],
    )
    def test_the_key_names_the_script(self, load, command):
        assert outcomes(load(f"@daily {command}", "--shell"))[0][1] == "report-py"

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(
        ("line", "hint"),
        [
            ("0 3 * * * root /bin/echo backup >/dev/null", "Add --system"),
            ("0 3 * * * siti cd /srv && ./x", "Add --system"),
            ("0 */5 * * * * * /bin/echo poll", "*/5 * * * *"),
            ("0 9 * * mon to fri /bin/echo a", "'to fri' follows"),
            ("0 9 * * * Asia/Jakarta /bin/echo a", "is not a command"),
            ("@daily 09:00 /bin/echo a", "is not a command"),
            ("@daily echo $(date +%Y)", "backslash"),
            ("@daily date +%Y", "backslash"),
            ("@daily ;", "incomplete"),
            ("@daily /bin/echo \\", "incomplete"),
            ("@daily /bin/echo \u2013all", "plain space, hyphen"),
            ("CRON_TZ=Mars\n@daily /bin/echo a", "Mars"),
        ],
    )
    def test_a_doubtful_line_is_refused_with_a_hint(self, load, allow, line, hint):
        allow(SHELL_COMMANDS=["/bin/sh", "/bin/echo"])

        answer = load(line, "--shell")

        assert outcomes(answer) == [("refused", None)]
        assert hint in report(answer)

    def test_system_flag_without_a_user_column_is_refused(self, load):
        assert "without --system" in report(load("@daily /bin/nice /bin/echo a", "--system"))


class TestRepeatedImports:
    WEEKDAYS, SATURDAY = "0 3 * * 1-5 /bin/echo backup\n", "0 9 * * 6 /bin/echo backup\n"

    @pytest.mark.every_database
    def test_a_second_file_does_not_overwrite_the_first(self, load):
        load(self.WEEKDAYS, "--disable-source", name="a")
        load(self.SATURDAY, "--disable-source", name="b")

        assert sorted(row.cron for row in Schedule.objects.all()) == ["0 3 * * 1-5", "0 9 * * 6"]

    def test_the_same_line_in_another_file_is_not_duplicated(self, load):
        load(self.WEEKDAYS, name="a")

        assert outcomes(load(self.WEEKDAYS, name="b")) == [("unchanged", "echo")]
        assert outcomes(load("LANG=id_ID\n" + self.WEEKDAYS, name="c")) == [("created", "echo-2")]

    def test_a_disabled_line_keeps_its_schedule(self, load, tmp_path):
        load(self.WEEKDAYS, "--disable-source")

        answer = load(self.SATURDAY + (tmp_path / "crontab").read_text())

        assert outcomes(answer) == [("created", "echo-2")]

    def test_edits_update_the_same_schedule(self, load, allow):
        allow(SHELL_COMMANDS=["/bin/sh"])
        load("A=1\n@daily echo $A | cat", "--shell")
        Schedule.objects.update(key="renamed", notes="")

        for line in ("@daily echo $A | cat", "@hourly echo $A | cat", "@hourly echo b | cat"):
            assert outcomes(load(f"A=2\n{line}", "--shell")) == [("changed", "renamed")]

    def test_a_removed_line_is_reported(self, load):
        load(self.WEEKDAYS + self.SATURDAY)

        answer = load(self.SATURDAY)

        assert outcomes(answer) == [("unchanged", "echo-2")]
        assert "left unchanged: echo." in answer.error

    def test_a_removed_line_is_paused_on_request(self, load):
        load(self.WEEKDAYS + self.SATURDAY)

        answer = load(self.SATURDAY + "@reboot /bin/echo", "--pause-removed")

        assert answer.data["removed"] == [{"key": "echo", "outcome": "paused"}]
        assert "left unchanged" not in answer.error
        states = dict(Schedule.objects.values_list("key", "state"))
        assert states == {"echo": "paused", "echo-2": "active"}

    def test_a_duplicate_is_not_a_removed_line(self, load):
        load(self.WEEKDAYS)
        duplicate(Schedule.objects.get(), actor="ops", via="cli")

        assert load(self.WEEKDAYS, "--pause-removed").data["removed"] == []

    def test_an_unreadable_line_is_not_paused_as_removed(self, load):
        load("0 3 * * * /bin/echo a")

        answer = load("0 33 * * * /bin/echo a", "--pause-removed")

        assert (answer.code, Schedule.objects.get().state) == (2, "active")

    def test_pipes_need_a_name_when_they_disagree(self, allow, monkeypatch):
        def pipe(text, *flags):
            monkeypatch.setattr("sys.stdin", io.StringIO(text))
            return ctl("import-crontab", "-", "--yes", "--json", *flags)

        pipe(self.WEEKDAYS)

        assert Schedule.objects.get().notes == "From stdin, line 1."
        assert outcomes(pipe(self.WEEKDAYS)) == [("unchanged", "echo")]
        assert "add --source -." in report(pipe(self.SATURDAY))
        assert outcomes(pipe(self.SATURDAY, "--source", "web2")) == [("created", "echo-2")]
        assert outcomes(pipe("@daily /bin/echo backup", "--source", "-")) == [("changed", "echo")]

    def test_a_schedule_without_a_source_record_is_recognised(self, load, tmp_path):
        command = f"cd /app && {MANAGE} # nightly"
        arguments = {"argv": ["/bin/sh", "-c", f"export A='b c'; {command}"]}
        notes = f"From {tmp_path / 'crontab'}, line 2."
        make_invoice_schedule("old", job=SHELL_JOB, arguments=arguments, notes=notes)

        assert outcomes(load(f"A=b c\n@daily {command}")) == [("changed", "old")]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("save", SAVED_FORMS.values(), ids=SAVED_FORMS)
def test_saved_forms_are_read_alike_and_written_back_unchanged(load, tmp_path, save):
    text = "CRON_TZ=utc\n# José\x0c\n0 */24 * * *\t/bin/echo café\n"

    answer = load(save(text), "--disable-source")

    row = Schedule.objects.get()
    assert (answer.code, row.timezone, row.arguments["argv"][1:]) == (0, "UTC", ["café"])
    assert (tmp_path / "crontab").read_bytes() == save(text.replace("0 */", "# distcron: 0 */"))
    assert (tmp_path / "crontab.before-distcron").read_bytes() == save(text)


@pytest.mark.parametrize("save", OTHER_ENCODINGS.values(), ids=OTHER_ENCODINGS)
def test_another_encoding_is_refused(load, tmp_path, save):
    data = save("@daily /bin/echo Отчёт\n")

    answer = load(data, "--disable-source")

    assert answer.code == 2
    assert f"{tmp_path / 'crontab'}: Line 1 is not UTF-8 text." in answer.error
    assert (tmp_path / "crontab").read_bytes() == data
    assert not Schedule.objects.exists()


OVERSIZED = {
    "larger than 1 MB": "log line\n" * 200_000,
    "more than 5000 entries": "x\n" * 5001,
    "longer than 16000": "@daily /bin/echo " + "a" * 16_000,
    "200 variables": "".join(f"A{n}=1\n" for n in range(201)),
    "save it as UTF-8": "PK\3\4\0\0",
}


@pytest.mark.parametrize("message", OVERSIZED)
def test_limits(load, message):
    answer = load(OVERSIZED[message])

    assert (answer.code, message in answer.error) == (2, True)


PIECES = [
    *"'\"`\\;&|<>(){}$%#~= ",
    " ",
    " && ",
    "$(",
    "$A",
    "A=",
    MANAGE,
    "cd ",
    "sh -c ",
    "flock ",
    "root ",
]


@pytest.mark.tier("ci")
@hypothesis_settings(derandomize=True, max_examples=size(20, full=60))
@given(
    st.lists(st.lists(st.sampled_from(PIECES), max_size=10).map("".join), max_size=20),
    st.booleans(),
)
def test_every_line_gives_a_schedule_or_a_problem(commands, has_users):
    text = "A=sh -c '$A'\n" + "".join(f"@daily {command}\n" for command in commands)

    read = read_crontab(text, name="x", timezone="UTC", has_users=has_users, with_shell=True)

    assert set(read.lines) == set(range(2, len(commands) + 2))
    assert all(each.problem or each.key for each in read.wanted)


@pytest.mark.parametrize(
    "columns",
    [
        {"cron": "0 3 13 * &fri"},
        {"cron": "0 3 15W * *"},
        {"cron": "0 3 L-3 * *"},
        {"starts_at": datetime(2090, 1, 1, tzinfo=UTC)},
        {"ends_at": datetime(2090, 1, 1, tzinfo=UTC)},
        {"max_runs": 2},
    ],
)
def test_export_comments_out_schedules_that_cron_cannot_express(allow, columns):
    make_invoice_schedule(job=SHELL_JOB, arguments={"argv": ["/bin/echo"]}, **columns)

    answer = ctl("export-crontab")

    assert (answer.code, "/bin/echo" in answer.out) == (3, False)


def test_export_keeps_the_environment_and_directory(load, allow):
    allow(SHELL_ENVIRONMENT=["A"], SHELL_DIRECTORIES=["/srv"])
    load("A=b c\n0 3 * * * cd /srv && /bin/echo $A")

    exported = ctl("export-crontab").out

    assert "0 3 * * * cd /srv && A='b c' /bin/echo b c" in exported
    assert outcomes(load(exported, name="copy")) == [("unchanged", "echo")]


@pytest.mark.parametrize(
    ("command", "limit"),
    [
        ("/bin/echo" + " x" * 500, "500 words"),
        (" && ".join([MANAGE] * 21), "20 commands"),
        (f"{MANAGE} && {'nice ' * 41}{MANAGE}", "40 wrapper"),
        ("/bin/echo $LONG$LONG", "16000 characters"),
        ("/bin/echo $LONG $LONG $LONG $LONG", "32000 characters"),
    ],
    ids=["words", "commands", "wrappers", "word", "length"],
)
def test_a_line_beyond_a_limit_names_it(load, command, limit):
    assert limit in report(load(f"LONG={'x' * 9000}\n0 3 * * * {command}"))
