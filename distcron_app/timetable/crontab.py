"""Split a crontab into variables, cron expressions and commands, as Debian cron does."""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from django.utils.translation import gettext as _

MAX_BYTES = 1024 * 1024
MAX_ENTRIES = 5_000
MAX_LINE_LENGTH = 16_000
MAX_VARIABLES = 200

_FIELD_COUNT = 5
_DISABLED = "# distcron: "
# Unlike str.splitlines(), this does not end a line at a form feed or at U+2028.
_LINE = re.compile(r"[^\r\n]*(?:\r\n?|\n)|[^\r\n]+")
_VARIABLE = re.compile(r"""(?:export\s++)?("[^"]+"|'[^']+'|[A-Za-z_][\w.-]*+)\s*+=\s*+(.*)""")
_ESCAPE_OR_PERCENT = re.compile(r"(\\.|%)")
_EXPRESSION_WORD = re.compile(
    r"(?:[0-9*,/#?&-]|(?<=[0-9])[:.]|(?:sun|mon|tues|wednes|thurs|fri|satur)day"
    r"|sun|mon|tue|wed|thu|fri|sat|[lwh](?![a-z]))++|to|through|until|and|sampai|dan|s/d"
    r"|(?:utc|gmt)[+0-9:-]*|wib|wita|wit|(?:africa|america|asia|australia|etc|europe|pacific)/\w+",
    re.IGNORECASE,
)
_PATH_OR_OPTION = re.compile(r"(?:^|\s)(?:[.~]*/|--|\$\{?)[A-Za-z]|\w\.(?:sh|py|pl|php|rb|js)\b")


@dataclass(frozen=True, slots=True, kw_only=True)
class CrontabLine:
    """A job line of a crontab: not blank, a comment or a variable. ``command`` may be empty.

    ``rule`` is the cron expression. ``given`` holds the command's standard input, which is the text
    after percent signs. ``variables`` are those set above the line. ``is_disabled`` marks a line
    that an earlier import commented out.
    """

    number: int
    rule: str
    command: str
    given: tuple[str, ...] | None
    variables: Mapping[str, str]
    user: str = ""
    is_disabled: bool = False


def read_lines(text: str, *, has_users: bool) -> Iterator[CrontabLine]:
    """Yield the entries of a crontab. Raise ValueError if it exceeds a limit.

    With ``has_users`` a user name precedes each command, as in /etc/crontab.
    """
    variables: dict[str, str] = {}
    entries = 0
    for number, match in enumerate(_LINE.finditer(text), 1):
        # Strip a byte order mark from every line: concatenated files have one in the middle too.
        line = match[0].removeprefix(_DISABLED).lstrip("\ufeff").strip()
        if not line or line.startswith("#"):
            continue
        entries += 1
        _check_line(line, number, entries)
        if variable := _VARIABLE.fullmatch(line):
            variables = variables | {_unquoted(variable[1]): _unquoted(variable[2])}
            _check_variables(variables, number)
            continue
        rule, command = split_line(line)
        user, command = _first_words(command, 1) if has_users else ("", command)
        command, *given = _split_at_percent_signs(command)
        yield CrontabLine(
            number=number,
            rule=rule,
            command=command.strip(),
            given=tuple(given) or None,
            variables=variables,
            user=user,
            is_disabled=match[0].startswith(_DISABLED),
        )


def disabled_lines(text: str, numbers: Collection[int]) -> str:
    """Return the crontab with these lines commented out."""
    lines = enumerate(_LINE.findall(text), 1)
    return "".join(f"{_DISABLED}{line}" if number in numbers else line for number, line in lines)


def split_line(line: str) -> tuple[str, str]:
    """Return the cron expression of a line, and the rest.

    >>> split_line("30 2 * * 1-5  /srv/shop/manage.py nightly_report")
    ('30 2 * * 1-5', '/srv/shop/manage.py nightly_report')
    >>> split_line("@daily sar")
    ('@daily', 'sar')
    """
    return _first_words(line, 1 if line.lstrip().startswith("@") else _FIELD_COUNT)


def split_typed(text: str) -> tuple[str, str]:
    """Return the expression and command of a crontab line pasted into an expression field.

    Unless the rest is clearly a command, the text is returned whole, for the parser to judge.

    >>> split_typed("0 9 * * mon to fri")
    ('0 9 * * mon to fri', '')
    """
    rule, command = split_line(text)
    if not _PATH_OR_OPTION.search(command) or "\n" in text.strip() or rule.lower() == "@every":
        return text, ""
    return (text, "") if continues_expression(command.split()[0]) else (rule, command)


def continues_expression(word: str) -> bool:
    """Return whether a word after the fifth field is about timing: a field, a time or a zone."""
    return not word.startswith(("/", "#")) and _EXPRESSION_WORD.fullmatch(word) is not None


def _check_line(line: str, number: int, entries: int) -> None:
    if entries > MAX_ENTRIES:
        raise ValueError(_("The crontab has more than %d entries. Split it.") % MAX_ENTRIES)
    if len(line) > MAX_LINE_LENGTH:
        message = _("Line %(line)d is longer than %(limit)d characters. Move it into a script.")
        raise ValueError(message % {"line": number, "limit": MAX_LINE_LENGTH})


def _check_variables(variables: Mapping[str, str], number: int) -> None:
    length = sum(map(len, variables)) + sum(map(len, variables.values()))
    if len(variables) > MAX_VARIABLES or length > MAX_LINE_LENGTH:
        message = _(
            "Line %(line)d: the limit is %(count)d variables of %(limit)d characters in total."
        )
        values = {"line": number, "count": MAX_VARIABLES, "limit": MAX_LINE_LENGTH}
        raise ValueError(message % values)


def _split_at_percent_signs(command: str) -> list[str]:
    parts = [""]
    for piece in _ESCAPE_OR_PERCENT.split(command):
        if piece == "%":
            parts.append("")
        else:
            parts[-1] += "%" if piece == "\\%" else piece
    return parts


def _first_words(text: str, count: int) -> tuple[str, str]:
    """Split off the first ``count`` words, joined by single spaces, from the rest."""
    parts = text.split(None, count)
    return " ".join(parts[:count]), parts[count].strip() if len(parts) > count else ""


def _unquoted(text: str) -> str:
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return text[1:-1] if is_quoted else text
