"""Every command in the documentation, hints and alerts can be pasted into a shell as it is."""

import argparse
import ast
import functools
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.core.management import CommandError, load_command_class
from django.utils import translation

from distcron_app.management.cli.output.console import wrap
from distcron_app.text.formatting import split_command
from tests.docs import PAGES, ROOT

COMMAND = "(?:schedulerctl|runscheduler|locked)"
# No such programs are installed, and manage.py need not be executable or in PATH.
INCOMPLETE = re.compile(rf"(?:^|[|;&(] *)(?:schedulerctl |(?:\./)?manage\.py {COMMAND}\b)")
CALL = re.compile(rf"python3? manage\.py ({COMMAND}\b.*)")
# Other placeholders, such as KEY, are valid values as they are.
PLACEHOLDERS = {"RUN": "1", "ID": "1", "SUBCOMMAND": "list"}
MARKDOWN = [*PAGES, *sorted(ROOT.glob("benchmarks/*.md"))]


def snippets(markdown: str) -> Iterator[str]:
    """Yield the inline code, and each line of the blocks that can hold shell commands."""
    parts = re.split(r"```(\w*)\n(.*?)```", markdown, flags=re.DOTALL)
    for prose in parts[::3]:
        yield from re.findall(r"`([^`]+)`", " ".join(prose.split()))
    for language, block in zip(parts[1::3], parts[2::3], strict=True):
        if language in ("", "sh", "console", "text", "crontab", "procfile", "ini"):
            for line in block.replace("\\\n", " ").splitlines():
                yield line.strip().removeprefix("$ ")


def words(call: str) -> Iterator[str]:
    """Yield the words before the first pipe, redirection or other shell operator."""
    lexer = shlex.shlex(call, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    for word in lexer:
        if word and not word.strip(lexer.punctuation_chars):
            return
        yield PLACEHOLDERS.get(word, word)


@functools.cache
def parser(name: str) -> argparse.ArgumentParser:
    return load_command_class("distcron_app", name).create_parser("manage.py", name)


def is_pasteable(snippet: str) -> bool:
    if INCOMPLETE.search(snippet):
        return False
    if not (call := CALL.search(snippet)):
        return True
    name, *arguments = words(call[1])
    try:
        options = parser(name).parse_args(arguments)
    except CommandError:
        return False
    except SystemExit as error:
        return error.code == 0  # --help
    return name != "schedulerctl" or options.verb is not None


def faults(markdown: str) -> list[str]:
    return [snippet for snippet in snippets(markdown) if not is_pasteable(snippet)]


@pytest.mark.parametrize("page", MARKDOWN, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_are_complete_and_accepted(page: Path) -> None:
    assert faults(page.read_text()) == []


@pytest.mark.parametrize("form", ["Run `{}`.", "```sh\n{}\n```"], ids=["inline", "block"])
@pytest.mark.parametrize(
    "command",
    [
        "schedulerctl list",
        "manage.py runscheduler",
        "python manage.py schedulerctl",
        "python manage.py schedulerctl pause KEY",
        "python manage.py runscheduler --twice",
        "python manage.py locked NAME",
    ],
)
def test_faulty_command_is_found(command: str, form: str) -> None:
    assert faults(form.format(command)) == [command]


def product_texts() -> Iterator[str]:
    """Yield the package's string literals, except docstrings, and their translations."""
    for path in ROOT.glob("distcron_app/**/*.py"):
        source = path.read_text()
        if not re.search("schedulerctl|manage.py", source):
            continue
        pending: list[ast.AST] = [ast.parse(source)]
        while pending:
            node = pending.pop()
            if isinstance(node, ast.JoinedStr):
                yield "".join(p.value if isinstance(p, ast.Constant) else "%s" for p in node.values)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value
                with translation.override("id"):
                    translated = translation.gettext(node.value)
                yield translated
            elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
                pending.extend(ast.iter_child_nodes(node))


def test_hints_and_alerts_give_complete_commands() -> None:
    texts = set(product_texts())
    bare = re.compile(
        rf"(?:^|: )(?:schedulerctl [a-z%-]|manage\.py (?:{COMMAND}|migrate|sqlmigrate)\b)"
    )
    # This one labels doctor's test lock.
    assert [text for text in texts if bare.search(text)] == ["schedulerctl doctor"]

    commands = {split_command(text)[1] for text in texts} - {""}
    filled = [re.sub(r"%(?:\(\w+\))?[sd]", "1", command) for command in commands]
    assert len(filled) > 30
    assert [command for command in filled if not is_pasteable(command)] == []


def test_terminal_does_not_wrap_a_command() -> None:
    command = "python manage.py schedulerctl locks release NAME --reason TEXT"
    assert wrap(f"Release the stuck locks: {command}", 20) == [
        "Release the stuck",
        "locks:",
        command,
    ]
