"""The ``--watch`` refresh loop."""

from __future__ import annotations

from collections.abc import Callable

from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.management.cli.exits import Exit
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import polls

_HOME = "\x1b[H"
_CLEAR_SCREEN = "\x1b[2J"
_CLEAR_LINE = "\x1b[K"
_CLEAR_BELOW = "\x1b[J"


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
