"""The crontab import keeps what ``flock`` and ``timeout`` do, or names what it cannot keep."""

import pytest

from distcron_app.models import Schedule
from distcron_app.transfer.crontab.crontabs import read_crontab
from tests.integration.import_builders import import_file

pytestmark = pytest.mark.django_db

CHECK = "python manage.py check"
WAITS, SKIPS, YIELDS = ("queue_all", 100, None), ("skip", 0, None), ("skip", 100, None)


@pytest.fixture(autouse=True)
def allow(settings):
    allowed = {"SHELL_COMMANDS": ["/usr/bin/flock", "/bin/sh"], "MANAGEMENT_COMMANDS": ["check"]}
    settings.DISTCRON = settings.DISTCRON | allowed


def read(*commands):
    text = "".join(f"{minute} * * * * {command}\n" for minute, command in enumerate(commands))
    return read_crontab(
        text, name="crontab", timezone="UTC", has_users=False, with_shell=True
    ).wanted


def overlap(entry):
    return tuple(
        entry.columns.get(name) for name in ("overlap", "max_queued", "start_deadline_seconds")
    )


def keys(entries):
    return [entry.columns.get("concurrency_key") for entry in entries]


@pytest.mark.parametrize(
    ("wrappers", "expected"),
    [
        *((f"flock {each} /l", WAITS) for each in ("", "-x", "-E 3", "-s -x", "--", "-w $WAIT")),
        *((f"flock {each} /l", SKIPS) for each in ("-n", "-xn", "--nb", "--nonbl", "-w0", "-nw 5")),
        *(
            (f"flock {each} /l", ("queue_all", 100, 90))
            for each in ("-w 90", "-w90", "-xw 90", "--wait=90", "--timeout 90", "--time 89.5")
        ),
        ("setlock -n /l", SKIPS),
        ("setlock -nN /l", WAITS),
        ("timeout 1m flock /l", ("queue_all", 100, 60)),
        ("flock /l timeout 1m", WAITS),
        ("flock -w 5 /l flock -w 7 /m", ("queue_all", 100, 12)),
        ("flock -n /l flock -n /m", SKIPS),
        ("flock -n /l flock /m", YIELDS),
        ("flock -u /l", (None, None, None)),
    ],
)
def test_the_wait_for_a_lock(wrappers, expected):
    (entry,) = read(f"{wrappers} {CHECK}")
    assert (entry.columns["arguments"], overlap(entry)) == ({"command": "check"}, expected)


@pytest.mark.parametrize(
    ("wrappers", "limit", "grace", "note"),
    [
        *(
            (f"timeout {each} 10m", 600, 120, "")
            for each in ("-k 120", "-k2m", "-vk 2m", "--kill-after=120", "--kill 120")
        ),
        *((f"timeout {each} 1e2", 100, 0, "") for each in ("-s KILL", "-s9", "--signal=sigkill")),
        ("timeout -k 5 -s INT .5", 1, 5, "INT"),
        ("timeout 60", 60, 10, "killed after 10 s"),
        ("timeout -k 2h 60", 60, 3600, "killed after 3600 s"),
        ("timeout -k 1 --preserve-status 60", 60, 1, "--preserve-status"),
        ("timeout -k 5 60 timeout 1h", 60, 5, ""),
        ("timeout -s KILL 90 timeout 60", 60, 30, ""),
        ("timeout 0", None, None, ""),
        ("timeout $LIMIT", None, None, "dropped"),
    ],
)
def test_a_timeout(wrappers, limit, grace, note):
    (entry,) = read(f"{wrappers} {CHECK}")
    found = entry.columns.get("run_timeout_seconds"), entry.columns.get("kill_grace_seconds")
    assert found == (limit, grace)
    assert note in " ".join(entry.notes) if note else not entry.notes


def test_files_that_are_locked_together_have_one_key():
    entries = read(
        f"flock -n /run/shop {CHECK}",
        f"cd /run && flock feed {CHECK}",
        f"flock /run/shop flock /run//feed {CHECK}",
        f"flock /run/other {CHECK}",
    )
    assert keys(entries) == ["run-feed"] * 3 + ["run-other"]
    assert overlap(entries[0]) == YIELDS


def test_a_program_takes_turns_with_a_command_that_has_its_lock_file():
    entries = read(
        f"flock /l {CHECK}",
        "/usr/bin/flock -n /l /bin/backup",
        "flock /l -c 'backup | gzip' > /backup.gz",
        "/usr/bin/flock /m /bin/backup",
    )
    assert keys(entries) == ["l", "l", "l", None]
    assert overlap(entries[1]) == SKIPS


def test_a_shared_lock_excludes_only_if_there_is_an_exclusive_one():
    entries = read(f"flock -sn /l {CHECK}", f"flock /l {CHECK}", f"flock --shared /m {CHECK}")
    assert (keys(entries), overlap(entries[0])) == (["l", "l", None], YIELDS)
    assert ["shared lock" in " ".join(entry.notes) for entry in entries] == [True, False, True]


def test_a_later_command_under_the_same_lock_is_never_skipped():
    entries = read(f"flock -n /l -c '{CHECK} && {CHECK} --deploy'")
    assert list(map(overlap, entries)) == [SKIPS, WAITS]


def test_a_changed_line_replaces_the_earlier_options(tmp_path):
    for option, expected in (("-n", SKIPS), ("-w 9", ("queue_all", 100, 9)), ("", WAITS)):
        line = f"@daily flock {option} /l timeout -s KILL 1h {CHECK}"
        assert import_file("import-crontab", tmp_path / "crontab", line).code == 0
        row = Schedule.objects.get()
        assert (row.overlap, row.max_queued, row.start_deadline_seconds) == expected
