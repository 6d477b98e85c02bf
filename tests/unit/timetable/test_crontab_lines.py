"""Splitting crontab lines into expression, user, command, input and variables."""

import pytest

from distcron_app.timetable.crontab import read_lines, split_typed

RULE = "30 2 * * 1-5"
# Names that look like a month, a weekday or another cron field.
SHORT_COMMANDS = ["sar", "dec", "jan", "mon", "sun", "l", "at", "7"]


@pytest.mark.parametrize(
    ("line", "rule", "command"),
    [
        ("30 2 * * 1-5 /srv/run --all", RULE, "/srv/run --all"),
        ("  30\t2 * *  1-5\t/srv/run  'a  b' ", RULE, "/srv/run  'a  b'"),
        *((f"{RULE} {command}", RULE, command) for command in SHORT_COMMANDS),
        ("@daily /srv/run", "@daily", "/srv/run"),
        ("@daily mon", "@daily", "mon"),
        ("@Midnight A=1 /srv/run", "@Midnight", "A=1 /srv/run"),
        ("30 2 * * * A=1 /srv/run", "30 2 * * *", "A=1 /srv/run"),
        ("30 2 * * *", "30 2 * * *", ""),
        ("@daily", "@daily", ""),
        ("/srv/run", "/srv/run", ""),
    ],
)
def test_line_is_split_into_expression_and_command(line: str, rule: str, command: str) -> None:
    (found,) = read_lines(line, has_users=False)
    assert (found.rule, found.command) == (rule, command)


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("17 * * * * root cd / && run-parts", "cd / && run-parts"),
        ("17 *\t* * *\troot\tcd / && run-parts", "cd / && run-parts"),
        ("@daily mon sun", "sun"),
        ("17 * * * * root", ""),
    ],
)
def test_system_crontab_has_a_user_before_the_command(line: str, command: str) -> None:
    (found,) = read_lines(line, has_users=True)
    assert found.command == command


@pytest.mark.parametrize(
    ("written", "command", "given"),
    [
        (r"date +\%F", "date +%F", None),
        ("mail ana%Hello%%Bye", "mail ana", ("Hello", "", "Bye")),
        (r"mail ana % 100\% ", "mail ana", (" 100%",)),
        ("cat%", "cat", ("",)),
    ],
)
def test_percent_sign_separates_the_command_from_its_input(
    written: str, command: str, given: tuple[str, ...] | None
) -> None:
    (found,) = read_lines(f"{RULE} {written}", has_users=False)
    assert (found.command, found.given) == (command, given)


def test_variables_apply_to_the_following_lines() -> None:
    text = """
# MAILTO=nobody
PATH=/bin
 "GREETING" = 'Hello  Ana '
1 0 * * * first
EMPTY=
PATH = /usr/bin
@daily second
"""
    first, second = read_lines(text, has_users=False)
    assert (first.number, second.number) == (5, 8)
    assert first.variables == {"PATH": "/bin", "GREETING": "Hello  Ana "}
    assert second.variables == {"PATH": "/usr/bin", "GREETING": "Hello  Ana ", "EMPTY": ""}


@pytest.mark.parametrize(
    ("line", "rule", "command"),
    [
        ("30 2 * * 1-5 /srv/run --all", RULE, "/srv/run --all"),
        ("30\t2 * * 1-5 \troot  backup.sh", RULE, "root  backup.sh"),
        ("30 2 * * 1-5 python manage.py check\r\n", RULE, "python manage.py check"),
        ("@daily backup --all", "@daily", "backup --all"),
    ],
)
def test_a_line_that_is_pasted_into_the_form_gives_its_rule(
    line: str, rule: str, command: str
) -> None:
    assert split_typed(line) == (rule, command)


@pytest.mark.parametrize(
    "text",
    [
        RULE,
        "0 30 2 * * mon-fri",
        "0 30 2 * * sun",
        "0 0 12 L * ? 2027",
        "0 1 * * *\r\n0 2 * * *",
        "0 1 * * *\r\n@weekly",
        "0 0 9 * * MONDAY",
        "@daily 09:00",
        "@daily at noon",
        "0 9 * * mon to fri",
        "0 9 * * * UTC",
        "0 9 * * * Asia/Jakarta /srv/run",
        "0 */5 * * * * /srv/run",
        "@every 5 minutes",
        "",
    ],
)
def test_valid_expression_is_not_treated_as_a_crontab_line(text: str) -> None:
    assert split_typed(text) == (text, "")
