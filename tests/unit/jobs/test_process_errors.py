import traceback

import pytest

from distcron_app.jobs.secrets.masking import MASK
from distcron_app.workers.attempts.error_text import exception_line, hide_credentials

HEADING = 'Traceback (most recent call last):\n  File "settings.py", line 1, in <module>\n'


def printed(error):
    try:
        raise error
    except Exception:
        return traceback.format_exc()


@pytest.mark.parametrize(
    "text",
    [
        '    URL = "postgres://app:hunter2@db/shop\n          ^\n',
        "ImproperlyConfigured: cannot reach redis://:hunter2@cache:6379/0",
        '    "PASSWORD": "hunter2",,\r\n',
        "SECRET_KEY = 'hunter2' +",
        'NAME_KEY = "hunter2\nSECRET_KEY = "hunter2"\n',
    ],
)
def test_only_the_credential_is_hidden(text):
    assert hide_credentials(text).replace('"', "") == text.replace("hunter2", MASK).replace('"', "")


def test_colours_do_not_disguise_a_credential():
    assert hide_credentials("PASSWORD\x1b[0m = \x1b[1;31m'hunter2'") == f"PASSWORD = '{MASK}'"


@pytest.mark.parametrize(
    ("stderr", "line"),
    [
        ("", ""),
        ("Invalid setting: hunter2\n", ""),
        ('  File "settings.py", line 1, in <module>\n    print_stack()\nhunter2\n', ""),
        (f"{HEADING}    load()\nan interleaved line\n", ""),
        (f"{HEADING}KeyError: 'a'\n{HEADING}shop.Broken: b\nc\nbye", "shop.Broken: b"),
        (f"{HEADING}AssertionError\n".replace("\n", "\r\n"), "AssertionError"),
        (f"{HEADING}\x1b[1;35mKeyError\x1b[0m: \x1b[35m'a'\x1b[0m\n", "KeyError: 'a'"),
        ('  File "manage.py", line 9\n    def (\n        ^\nSyntaxError: no\n', "SyntaxError: no"),
        (printed(ExceptionGroup("bad", [KeyError(1)])), "ExceptionGroup: bad (1 sub-exception)"),
    ],
)
def test_the_exception_line_is_never_other_output(stderr, line):
    assert exception_line(stderr) == line
