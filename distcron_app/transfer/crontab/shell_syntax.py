"""The subset of POSIX shell syntax that crontab commands use. Nothing is executed.

``shlex`` discards quoting, so it cannot tell ``'$HOME'`` from ``$HOME`` or ``';'`` from ``;``.
This tokenizer keeps each word as it was written, and ``expand`` resolves it afterwards.
"""

import dataclasses
import functools
import re
from collections.abc import Iterator, Mapping

from django.utils.translation import gettext as _

# A placeholder for text that is only known at run time. A crontab cannot contain NUL.
UNKNOWN = "\0"
MAX_WORD_LENGTH = 16_000

_OPERATOR = re.compile(
    r"(?P<redirect>&>>?|[0-9]?(?:>>|>&|>\||<<<?|<&|>|<))|(?P<operator>&&|\|\||\|&|[;&|()])"
)
_CLOSING = {"'": "'", '"': '"', "`": "`", "$(": ")", "${": "}"}
_VARIABLE = re.compile(r"\$(?:([A-Za-z_]\w*)|\{([A-Za-z_]\w*)\}|[0-9$?!#@*-])", re.ASCII)


class ShellSyntaxError(ValueError):
    """No shell could run the command: a quote is not closed, or an operator stands alone."""


class NeedsShell(Exception):
    """Only a shell can run the command. The argument is the part that needs it."""


class BeyondLimit(NeedsShell):
    """The command is too large to translate. The argument is a sentence that names the limit."""


@dataclasses.dataclass(frozen=True, slots=True)
class Token:
    """A ``word``, ``operator`` or ``redirect`` as written, and the offset of its end."""

    kind: str
    text: str
    end: int


@dataclasses.dataclass(slots=True)
class SimpleCommand:
    """Unexpanded words and redirections, with the operator that precedes them."""

    operator: str
    words: list[str] = dataclasses.field(default_factory=list)
    redirects: list[tuple[str, str]] = dataclasses.field(default_factory=list)


# Cached, because each line is tried as several kinds of job.
@functools.lru_cache(maxsize=4)
def tokenize(text: str) -> tuple[Token, ...]:
    """Return the tokens before any comment. Raise ShellSyntaxError for an incomplete command.

    >>> [token.text for token in tokenize("echo 'a; b' 2>&1 # nightly")]
    ['echo', "'a; b'", '2>&', '1']
    """
    tokens = tuple(_tokens(text))
    if not tokens:
        raise ShellSyntaxError(text)
    first, last = tokens[0], tokens[-1]
    if first.kind == "operator" and first.text != "(":
        raise ShellSyntaxError(text)
    if last.kind != "word" and last.text not in (";", "&", ")"):
        raise ShellSyntaxError(text)
    return tokens


def _tokens(text: str) -> Iterator[Token]:
    position = 0
    while position < len(text) and text[position] != "#":
        start = position
        if text[position] in " \t":
            position += 1
        elif match := _OPERATOR.match(text, position):
            position = match.end()
            yield Token(str(match.lastgroup), match[0], position)
        else:
            while position < len(text) and text[position] not in " \t;&|()<>":
                position = _part_end(text, position)
            yield Token("word", text[start:position], position)


def _part_end(text: str, position: int) -> int:
    """Return the end of the character, escape, quotation or substitution at ``position``."""
    expected: list[str] = []
    while position < len(text):
        character, inside = text[position], expected[-1] if expected else ""
        opening = text[position : position + 2] if character == "$" else character
        position += 1
        if character == inside:
            expected.pop()
        elif inside == "'" or (inside, character) == ('"', "'"):
            continue
        elif character == "\\":
            position += 1
        elif opening in _CLOSING:
            expected.append(_CLOSING[opening])
            position += len(opening) - 1
        elif (inside, character) == (")", "("):
            expected.append(")")
        if not expected and position <= len(text):
            return position
    raise ShellSyntaxError(text)


def simple_commands(text: str) -> list[SimpleCommand]:
    """Split a command list. Raise NeedsShell for grouping that could change the control flow."""
    tokens = list(tokenize(text))
    if tokens[-1].text in (";", "&"):
        tokens.pop()
    commands = [SimpleCommand(";")]
    remaining = iter(_without_outer_group(tokens))
    for token in remaining:
        if token.kind == "word":
            commands[-1].words.append(token.text)
        elif token.kind == "redirect":
            target = next(remaining, token)
            if target.kind != "word":
                raise NeedsShell(token.text)
            commands[-1].redirects.append((token.text, target.text))
        elif token.text in ("(", ")", "&") or not commands[-1].words:
            raise NeedsShell(token.text)
        else:
            commands.append(SimpleCommand(token.text))
    return commands


def _without_outer_group(tokens: list[Token]) -> list[Token]:
    """Unwrap ``(a && b) >> log``. Operators associate to the left, so the order is the same."""
    texts = [token.text for token in tokens]
    closing = {"(": ")", "{": "}"}.get(texts[0])
    if closing is None or closing not in texts:
        return tokens
    end = texts.index(closing)
    return tokens[1 : end - (texts[end - 1] == ";")] + tokens[end + 1 :]


def expand(word: str, variables: Mapping[str, str], *, split: bool = True) -> list[str]:
    """Return the fields of a word, with UNKNOWN for globs, substitutions and unset variables.

    >>> expand("$RUN'$x y'", {"RUN": "python -u"})
    ['python', '-u$x y']
    """
    fields: list[str] = []
    is_open, length = False, 0
    for text, is_splittable in _parts(word, variables):
        length += len(text)
        if length > MAX_WORD_LENGTH:
            raise BeyondLimit(_("A word is longer than %d characters.") % MAX_WORD_LENGTH)
        splits = is_splittable and split
        pieces = re.split(r"[ \t]+", re.sub(r"[*?\[]", UNKNOWN, text)) if splits else [text]
        for index, piece in enumerate(pieces):
            is_open = is_open and not index
            if is_open:
                fields[-1] += piece
            elif piece or not splits:
                fields.append(piece)
                is_open = True
    return fields


def _parts(word: str, variables: Mapping[str, str]) -> Iterator[tuple[str, bool]]:
    """Yield the pieces of a word, and whether each is the value of an unquoted variable."""
    position, is_quoted = 0, False
    while position < len(word):
        character, following, end = word[position], word[position + 1 : position + 2], position + 1
        if character == '"':
            is_quoted = not is_quoted
            yield "", False
        elif character == "\\" and (not is_quoted or following in '$`"\\'):
            end += 1
            yield following, False
        elif match := _VARIABLE.match(word, position):
            end = match.end()
            yield variables.get(match[1] or match[2], UNKNOWN), not is_quoted
        elif character == "`" or character + following in ("$(", "${"):
            end = _part_end(word, position)
            yield UNKNOWN, False
        elif is_quoted:
            yield character, False
        elif character == "'":
            end = _part_end(word, position)
            yield word[position + 1 : end - 1], False
        elif character == "~" and (not position or word[position - 1] in "=:"):
            is_home = not position and following in ("", "/")
            yield variables.get("HOME", UNKNOWN) if is_home else UNKNOWN, False
        else:
            yield UNKNOWN if character in "*?[{$" else character, False
        position = end
