"""Polling, ``--watch``, progress bars and graceful Ctrl-C handling for long operations."""

import shlex
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Self

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.management.cli.exits import Exit
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.platforms.stop_signals import StopCounter
from distcron_app.timetable.text.phrases import group_digits
lazy from distcron_app.operations.batches import Batch

_BAR_CELLS = 20
_LINE_EVERY_SECONDS = 10.0  # The interval of progress lines if stderr is not a terminal.
_HOME = "\x1b[H"
_CLEAR_SCREEN = "\x1b[2J"
_CLEAR_LINE = "\x1b[K"
_CLEAR_BELOW = "\x1b[J"


def bar(percent: float, cells: int = _BAR_CELLS) -> str:
    """Render a progress bar.

    >>> bar(50, 4)
    '▓▓░░'
    """
    full = int(max(0.0, min(percent, 100.0)) / 100 * cells)
    return "▓" * full + "░" * (cells - full)


def current_command_line() -> str:
    return shlex.join(sys.argv)


class Progress:
    """A progress bar on a terminal, or a line every ten seconds otherwise.

    ``message`` has the placeholders ``%(count)s`` and ``%(goal)s``.
    """

    def __init__(self, console: Console, total: int, message: str) -> None:
        self._console = console
        self._total = total
        self._message = message
        self._clock = Clock()
        self._started_at = self._printed_at = self._clock.monotonic()
        self._is_open = False

    def show(self, count: int) -> None:
        err = self._console.err
        if self._console.options.is_quiet:
            return
        if err.is_tty:
            err.write(f"\r{err.escape(self._text(count))}\x1b[K", end="")
            err.flush()
            self._is_open = True
            return
        now = self._clock.monotonic()
        if now - self._printed_at >= _LINE_EVERY_SECONDS:
            self._printed_at = now
            self._console.info(self._text(count))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        """Terminate the progress line."""
        if self._is_open:
            self._console.err.write("")

    def _text(self, count: int) -> str:
        # Raise the total if necessary, because more work may have appeared since it was counted.
        total = max(self._total, count)
        percent = count * 100 // total
        rate = count / max(self._clock.monotonic() - self._started_at, 0.001)
        params = {
            "bar": bar(percent),
            "percent": percent,
            "rate": group_digits(round(rate)),
            "left": times.format_countdown((total - count) / rate if rate else 0),
        }
        done = self._message % {"count": group_digits(count), "goal": group_digits(total)}
        summary = _("%(bar)s %(percent)d %%  %(rate)s/s  ETA %(left)s") % params
        return f"{done}  {summary}"


def work_through(console: Console, batch: Batch, step: Callable[[], object]) -> None:
    """Call ``step`` until the batch is empty or Ctrl-C is pressed, and show the progress."""
    progress = Progress(console, batch.total, _("%(count)s of %(goal)s done"))
    with defer_interrupt() as stopped, progress:
        while batch.ids and not stopped.is_set():
            step()
            progress.show(batch.done)
    for text in batch.describe_skipped():
        console.info(text, "yellow")


@contextmanager
def defer_interrupt() -> Iterator[threading.Event]:
    """Make the first Ctrl-C set an event, so the current step can finish. The second interrupts.

    Outside the main thread, signal handling is left unchanged.
    """
    stopped = threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield stopped
        return

    requests = StopCounter()

    def stop(signum: int, _frame: FrameType | None) -> None:
        if not requests.add_signal():
            return
        stopped.set()
        if requests.count > 1:
            signal.signal(signum, previous_handler)
            signal.raise_signal(signum)

    previous_handler = signal.signal(signal.SIGINT, stop)
    try:
        yield stopped
        requests.wait_for_repeats()
    finally:
        signal.signal(signal.SIGINT, previous_handler)


def polls(every: float, timeout: float | None = None) -> Iterator[float]:
    """Yield the seconds elapsed: at once, then at an interval, and last at the timeout."""
    clock = Clock()
    started_at = clock.monotonic()
    while True:
        yield (elapsed := clock.monotonic() - started_at)
        if timeout is not None and elapsed >= timeout:
            return
        clock.wait(threading.Event(), every if timeout is None else min(every, timeout - elapsed))


def watch(console: Console, every: float | None, show: Callable[[], None]) -> None:
    """Call ``show`` once, or at an interval of ``every`` seconds until Ctrl-C.

    While watching, Exit is printed instead of raised. A terminal is redrawn in place; a pipe
    receives every refresh.
    """
    if every is None:
        show()
        return
    in_place = console.out.is_tty and not console.options.as_json
    if in_place:
        # Overwrite each frame, because clearing the screen every time would flicker.
        console.out.write(_CLEAR_SCREEN, end="")
        console.out.line_start = console.err.line_start = _CLEAR_LINE
    for _elapsed in polls(every):
        if not console.options.as_json:
            _print_header(console, every)
        try:
            show()
        except Exit as error:
            console.out.flush()
            console.error(str(error))
        if in_place:
            console.out.write(_CLEAR_BELOW, end="")
        console.out.flush()


def _print_header(console: Console, every: float) -> None:
    if console.out.is_tty:
        console.out.write(_HOME, end="")
    now = database_now()
    zone_name = console.zone
    params = {"time": times.format_short_datetime(now, zone_name, now), "seconds": every}
    console.line(_("%(time)s, every %(seconds)g s, Ctrl-C to quit") % params, "grey")
