"""Terminal output: tables and JSON go to stdout, messages to stderr.

Tables contain user input: escape sequences must not reach the terminal, and wide characters must
not misalign columns.
"""

import codecs
import contextlib
import dataclasses
import json
import os
import shutil
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from django.conf import settings
from django.core.management.base import OutputWrapper
from django.utils.translation import gettext as _
lazy import wcwidth

from distcron_app.database.connection import atomic, connection
from distcron_app.management.cli.exits import REFUSED, Exit
from distcron_app.queries.json_schema import json_document
from distcron_app.text.formatting import escape_controls, escape_json_controls, split_command

_COLOURS = {"green": "32", "red": "31", "yellow": "33", "cyan": "36", "grey": "90", "bold": "1"}
_GAP = "  "
_MIN_WIDTH = 8  # a flexible column never shrinks below this
_MIN_READABLE_WIDTH = 16  # optional columns are dropped before a flexible one shrinks below this
# Fallbacks for streams that cannot encode the symbols used in messages.
_SPACES = str.maketrans("\t\n\r", "   ")
_ASCII = str.maketrans(
    {
        "…": "...",
        "·": "-",
        "→": "->",
        "−": "-",
        "–": "-",
        "—": "-",
        "“": '"',
        "”": '"',
        "‘": "'",
        "’": "'",
        "•": "*",
        "✔": "+",
        "✖": "x",
        "▶": ">",
        "●": "*",
        "○": "o",
        "■": "#",
        "⚠": "!",
        "⏸": "=",
        "⤼": "~",
        "▓": "#",
        "░": ".",
    }
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class OutputOptions:
    """The values of the output flags."""

    as_json: bool = False
    is_jsonl: bool = False
    is_wide: bool = False
    has_header: bool = True
    zone: str = ""
    is_quiet: bool = False


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A table column. Narrow terminals shrink ``flexible`` ones and drop ``optional`` ones.

    A ``sparse`` column is left out if all of its cells are empty or a dash.
    """

    title: object
    flexible: bool = False
    optional: bool = False
    right: bool = False
    wide_only: bool = False
    sparse: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class Cell:
    """Coloured text. The colour must not carry information that the text lacks."""

    text: str
    colour: str = ""


class Stream:
    """An output stream that adapts to the terminal's colour and encoding support."""

    def __init__(self, file: OutputWrapper, *, colour: bool) -> None:
        self._file = file
        self.colour = colour
        self.is_tty = file.isatty()
        # --watch sets this to an escape sequence that clears the line being overwritten.
        self.line_start = ""
        self.encoding = getattr(file, "encoding", None) or "utf-8"
        if self.is_tty and not supports_utf8():
            self.encoding = "ascii"
        # If the stream is not UTF-8, as in a pipe on Windows, callers must write JSON or YAML with
        # ASCII escapes. write() would otherwise replace the characters that it cannot encode.
        self.is_utf8 = codecs.lookup(self.encoding).name == "utf-8"

    def write(self, line: str, *, end: str = "\n") -> None:
        """Write a line, substituting characters that the stream cannot encode."""
        # Override style_func, or OutputWrapper colours stderr regardless of the flags.
        text = (self.line_start if end else "") + encodable(line, self.encoding) + end
        self._file.write(text, style_func=str, ending="")

    def overwrite(self, text: str = "") -> None:
        """Replace the terminal's current line, as a progress display does."""
        self.write(f"\r\x1b[K{self.escape(text)}", end="")
        self.flush()

    def flush(self) -> None:
        self._file.flush()

    def escape(self, text: str) -> str:
        """Return ``text`` on one line, with control and unencodable characters escaped."""
        return encodable(printable(text), self.encoding)

    def colourize(self, text: str, colour: str) -> str:
        """Wrap ``text`` in colour codes if colour is enabled."""
        if not colour or not self.colour:
            return text
        return f"\x1b[{_COLOURS[colour]}m{text}\x1b[0m"

    @property
    def columns(self) -> int:
        return shutil.get_terminal_size().columns


class Console:
    """A subcommand's stdout, stderr and output options."""

    def __init__(self, out: Stream, err: Stream, options: OutputOptions) -> None:
        self.out = out
        self.err = err
        self.options = options
        self.has_warned_of_nodes = False

    @property
    def zone(self) -> str:
        """Return the time zone in which to show times that belong to no schedule."""
        return self.options.zone or settings.TIME_ZONE

    def info(self, text: str, colour: str = "") -> None:
        """Write a message to stderr, unless ``--quiet`` is set."""
        if not self.options.is_quiet:
            self.err.write(self.err.colourize(self.err.escape(text), colour))

    def warning(self, text: str) -> None:
        """Write a warning to stderr, even with ``--quiet``."""
        self.err.write(self.err.colourize(self.err.escape(_("warning: %s") % text), "yellow"))

    def cautions(self, *texts: object) -> None:
        """Write each text that is not empty as a marked message."""
        for text in filter(None, texts):
            self.info(f"⚠ {text}", "yellow")

    def dry_run_notice(self) -> None:
        self.info(_("Nothing was changed (dry run)."), "yellow")

    @contextlib.contextmanager
    def rollback_if_dry_run(self, dry_run: bool) -> Iterator[None]:
        """In a dry run, execute the block in a transaction and roll it back.

        The dry run therefore fails whenever the real run would.
        """
        if not dry_run:
            yield
            return
        with atomic():
            yield
            connection.set_rollback(True)
        self.dry_run_notice()

    def error(self, text: str, hint: str = "") -> None:
        """Write an error to stderr. ``hint`` is shown only on a terminal."""
        # The prefix is not translated, because scripts match it.
        self.err.write(f"{self.err.colourize('error:', 'red')} {self.err.escape(text)}")
        if hint and self.err.is_tty:
            self.err.write(hint)

    def line(self, text: str, colour: str = "") -> None:
        """Write one line of data."""
        self.out.write(self.out.colourize(self.out.escape(text), colour))

    def json(self, verb: str, **data: Any) -> None:
        """Write the JSON document for ``--json`` or ``--jsonl``.

        If the payload is a single list, ``--jsonl`` writes one line per item.
        """
        envelope = json_document(verb)
        if not self.options.is_jsonl:
            self._write_json(envelope | data, indent=2)
            return
        (first, *others) = data.values() or (None,)
        rows = first if isinstance(first, list) and not others else [data]
        for row in rows:
            self._write_json(envelope | row)
        # Flush now, because a program that reads the output may be waiting for the line.
        self.out.flush()

    def confirm(self, question: str, *, confirmed: bool) -> None:
        """Prompt for confirmation and raise Exit unless the answer is yes.

        Without a terminal, fail with a message that names the flag that skips the prompt.
        """
        if confirmed:
            return
        if not (sys.stdin.isatty() and self.err.is_tty):
            hint = _("Not confirmed. Add --yes, or --dry-run to preview.")
            raise Exit(REFUSED, f"{question} {hint}")
        choices = _("[y/N]")
        self.err.write(f"{self.err.escape(question)} {choices} ", end="")
        self.err.flush()
        if sys.stdin.readline().strip().lower() not in ("y", "yes", "ya"):
            raise Exit(REFUSED, _("not confirmed; nothing was changed."))

    def table(
        self,
        columns: Sequence[Column],
        rows: Sequence[Sequence[Cell | str]],
        *,
        has_header: bool = True,
    ) -> None:
        """Write a table, truncated to the terminal unless piped or ``--wide`` is set."""
        visible = [
            index
            for index, column in enumerate(columns)
            if self.options.is_wide or not column.wide_only
            if not column.sparse or any(row[index] not in ("", "-") for row in rows)
        ]
        shown = [columns[index] for index in visible]
        cells = [[self._cell(row[index]) for index in visible] for row in rows]
        if has_header and self.options.has_header:
            cells.insert(0, [self._cell(Cell(str(column.title), "bold")) for column in shown])
        widths = [
            max((display_width(row[index].text) for row in cells), default=0)
            for index in range(len(shown))
        ]
        for index in self._columns_to_drop(shown, widths):
            del shown[index], widths[index]
            for row in cells:
                del row[index]
        widths = self._fit_widths(shown, widths)
        for row in cells:
            self.out.write(self._row(shown, row, widths))

    def details(self, data: Sequence[tuple[str, str]]) -> None:
        """Write label and value pairs in two columns, omitting empty values."""
        pairs = [(self.out.escape(title), text) for title, text in data if text]
        width = max((display_width(title) for title, _text in pairs), default=0) + len(_GAP)
        for title, text in pairs:
            lines = [self.out.escape(line) for line in text.splitlines()]
            if self.out.is_tty and not self.options.is_wide:
                available = max(_MIN_READABLE_WIDTH, self.out.columns - width)
                lines = [part for line in lines for part in wrap(line, available)]
            for index, line in enumerate(lines):
                label = self.out.colourize(pad("" if index else title, width), "grey")
                self.out.write(f"{label}{line}")

    def _write_json(self, document: dict[str, Any], *, indent: int | None = None) -> None:
        escapes = not self.out.is_utf8
        text = json.dumps(document, indent=indent, ensure_ascii=escapes, default=str)
        self.out.write(escape_json_controls(text))

    def _cell(self, value: Cell | str) -> Cell:
        cell = value if isinstance(value, Cell) else Cell(value)
        return Cell(self.out.escape(cell.text), cell.colour)

    def _columns_to_drop(self, columns: Sequence[Column], widths: Sequence[int]) -> list[int]:
        """Return the indexes of optional columns that do not fit, in descending order."""
        if not self.out.is_tty or self.options.is_wide:
            return []
        needed = [
            min(width, _MIN_READABLE_WIDTH) if column.flexible else width
            for column, width in zip(columns, widths, strict=True)
        ]
        excess = sum(needed) + len(_GAP) * (len(needed) - 1) - self.out.columns
        dropped = []
        for index in reversed([index for index, column in enumerate(columns) if column.optional]):
            if excess > 0:
                dropped.append(index)
                excess -= needed[index] + len(_GAP)
        return dropped

    def _fit_widths(self, columns: Sequence[Column], widths: list[int]) -> list[int]:
        """Shrink flexible columns until the table fits the terminal."""
        if not self.out.is_tty or self.options.is_wide:
            return widths
        excess = sum(widths) + len(_GAP) * (len(widths) - 1) - self.out.columns
        flexible = [index for index, column in enumerate(columns) if column.flexible]
        while excess > 0 and flexible:
            index = max(flexible, key=lambda candidate: widths[candidate])
            if widths[index] <= _MIN_WIDTH:
                break
            widths[index] -= 1
            excess -= 1
        return widths

    def _row(self, columns: Sequence[Column], row: Sequence[Cell], widths: Sequence[int]) -> str:
        ellipsis = encodable("…", self.out.encoding)
        parts = []
        for column, cell, width in zip(columns, row, widths, strict=True):
            text = pad(truncate(cell.text, width, ellipsis), width, right=column.right)
            parts.append((text, cell.colour))
        last_text, last_colour = parts[-1]
        parts[-1] = (last_text.rstrip(), last_colour)
        return _GAP.join(self.out.colourize(text, colour) for text, colour in parts).rstrip()


def wants_colour(file: OutputWrapper, *, force: bool, never: bool) -> bool:
    """Decide whether to use colour: flags first, then NO_COLOR, then the terminal."""
    if force or never:
        return force
    if os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb" or sys.platform == "win32":
        return False
    return file.isatty()


def supports_utf8() -> bool:
    """Return False if the user explicitly selected the C locale.

    Python still writes UTF-8 in that case and sets LC_CTYPE to C.UTF-8. An unset locale says
    nothing about the terminal.
    """
    if os.environ.get("PYTHONIOENCODING") or os.environ.get("PYTHONUTF8"):
        return True
    if lc_all := os.environ.get("LC_ALL"):
        return lc_all not in ("C", "POSIX")
    lc_ctype = os.environ.get("LC_CTYPE") or "C"
    return os.environ.get("LANG") not in ("C", "POSIX") or lc_ctype not in ("C", "POSIX", "C.UTF-8")


def display_width(text: str) -> int:
    """Return the number of terminal cells of printable ``text``.

    >>> display_width("naïve"), display_width("日本"), display_width("e\\u0301")
    (5, 4, 1)
    """
    width: int = wcwidth.wcswidth(text)
    # Control characters have no width of their own, and are printed as escapes.
    return width if width >= 0 else wcwidth.wcswidth(printable(text))


def truncate(text: str, width: int, ellipsis: str = "…") -> str:
    """Shorten ``text`` to at most ``width`` cells, ending in an ellipsis if it was too long.

    >>> truncate("sync-orders", 6)
    'sync-…'
    """
    if display_width(text) <= width:
        return text
    available = max(0, width - display_width(ellipsis))
    kept = text[:available]
    while display_width(kept) > available:
        kept = kept[:-1]
    return (kept + ellipsis)[: max(width, 0)]


def pad(text: str, width: int, *, right: bool = False) -> str:
    """Pad ``text`` with spaces to ``width`` cells."""
    padding = " " * (width - display_width(text))
    return padding + text if right else text + padding


def wrap(text: str, width: int) -> list[str]:
    """Wrap ``text`` to ``width`` cells, between words if possible.

    A shell command at the end stays on one line, so that it can be pasted.

    >>> wrap("no node is alive", 10)
    ['no node is', 'alive']
    """
    sentence, command = split_command(text)
    lines = [""]
    for word in filter(None, (*sentence.split(), command)):
        joined = f"{lines[-1]} {word}" if lines[-1] else word
        if display_width(joined) <= width:
            lines[-1] = joined
            continue
        lines.append(word)
        while word != command and display_width(lines[-1]) > width and len(lines[-1]) > 1:
            head = truncate(lines[-1], width, "") or lines[-1][0]
            lines[-1:] = [head, lines[-1][len(head) :]]
    return [line for line in lines if line] or [""]


def printable(text: str) -> str:
    """Return ``text`` on one line, with control and bidirectional characters escaped.

    >>> printable("a\\x1b[31mb")
    'a\\\\x1b[31mb'
    """
    return escape_controls(text.translate(_SPACES))


def encodable(text: str, encoding: str) -> str:
    """Replace characters that ``encoding`` lacks with ASCII fallbacks or escapes.

    >>> encodable("✔ naïve 日", "latin-1")
    '+ naïve \\\\u65e5'
    """
    try:
        text.encode(encoding)
    except UnicodeEncodeError:
        plain = text.translate(_ASCII)
        return plain.encode(encoding, "backslashreplace").decode(encoding)
    return text
