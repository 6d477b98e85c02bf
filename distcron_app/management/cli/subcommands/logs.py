"""``schedulerctl logs``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import integer_between
from distcron_app.management.cli.exits import FAILED, NOT_FOUND, Exit
from distcron_app.management.cli.lookup import find_run, run_argument
from distcron_app.management.cli.output.console import Console, display_width
from distcron_app.management.cli.output.progress import polls
from distcron_app.management.cli.output.run_display import appended_text, outcome_message
from distcron_app.models import Run, RunOutput
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.history.attempts import attempt_output
from distcron_app.queries.json_schema import STRING, Schemas, record
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.workers.output.redraws import apply_redraws

HELP = gettext_lazy("Print the output of a run.")
EXAMPLES = ("88122", "88122 --follow")

SCHEMAS: Schemas = {verb: [record(run=RUN, output=STRING)] for verb in ("logs", "output")}

_POLL_SECONDS = 0.5


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("run", type=run_argument, metavar="RUN", help=_("Run ID."))
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--attempt",
        type=integer_between(1, 1_000_000),
        metavar="N",
        help=_("Print the output of this attempt instead of the latest."),
    )
    which.add_argument(
        "-f",
        "--follow",
        action="store_true",
        help=_("Follow the output until the run finishes; exit 0 only if it succeeds."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    run = _load_run(options["run"])
    follow = options["follow"]
    if follow:
        follower = _Follower(console, run.attempt)
        for _elapsed in polls(_POLL_SECONDS):
            run = _load_run(run.pk)
            if not console.options.as_json:
                follower.print_new_output(run)
            if run.is_final:
                break
    if console.options.as_json:
        console.json(
            options["verb"], run=RUN.serialize(run), output=_selected_text(run, options["attempt"])
        )
    elif not follow:
        text = _selected_text(run, options["attempt"])
        _print(console, _readable(text and text.removesuffix("\n") + "\n"))
        if not text:
            params = {"run": run.pk, "state": run.get_state_display()}
            console.info(_("run %(run)d (%(state)s) has no output") % params)
    if follow and run.state != Run.State.SUCCEEDED:
        raise Exit(FAILED, outcome_message(run))


class _Follower:
    """Prints a run's output as it arrives."""

    def __init__(self, console: Console, attempt: int) -> None:
        self._console = console
        self._attempt = attempt
        self._printed = ""
        # _line is the unfinished last line as the job wrote it, and _shown is what has been printed
        # of it.
        self._line = self._shown = ""

    def print_new_output(self, run: Run) -> None:
        if run.attempt != self._attempt:
            self._end_line()
            self._console.info(_("attempt %d") % run.attempt)
            self._attempt, self._printed = run.attempt, ""
        text = _stored_output(run)
        new = appended_text(self._printed, text)
        if new is None:
            self._end_line()
            self._console.info(_("some output was truncated before it could be shown"))
            new = text
        self._printed = text
        self._append(new)
        if run.is_final:
            self._end_line()

    def _end_line(self) -> None:
        if self._line:
            self._append("\n")

    def _append(self, new: str) -> None:
        text, is_tty = self._line + new, self._console.out.is_tty
        self._line = text.rpartition("\n")[2]
        if "\r" in self._line and not is_tty:
            # The job is redrawing this line with a carriage return, as progress bars do. A pipe
            # cannot overwrite text, so hold the line back until it is complete.
            text = text.removesuffix(self._line)
        if not text:
            return
        text = _readable(text)
        if text.startswith(self._shown):
            _print(self._console, text.removeprefix(self._shown))
        else:
            restart = f"\r{' ' * display_width(self._shown)}\r" if is_tty else "\n"
            _print(self._console, restart + text)
        self._shown = text.rpartition("\n")[2]


def _readable(text: str) -> str:
    return escape_control_characters(apply_redraws(text))


def _print(console: Console, text: str) -> None:
    console.out.write(text, end="")
    console.out.flush()


def _load_run(run_id: int) -> Run:
    # Join the output in the same query, so that it is consistent with the run's state.
    run = Run.objects.select_related("schedule", "node", "text").filter(pk=run_id).first()
    return run or find_run(run_id)


def _selected_text(run: Run, attempt: int | None) -> str:
    try:
        return _stored_output(run) if attempt is None else attempt_output(run, attempt)
    except LookupError as error:
        raise Exit(NOT_FOUND, str(error)) from error


def _stored_output(run: Run) -> str:
    text: RunOutput | None = getattr(run, "text", None)
    return text.output if text else ""
