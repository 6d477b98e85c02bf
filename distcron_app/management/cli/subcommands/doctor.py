"""``schedulerctl doctor``."""

import contextlib
import os
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from django.core.checks import run_checks
from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

import distcron_app
from distcron_app.checks.doctor.host import evaluate_start_method
from distcron_app.checks.doctor.nodes import wait_for_nodes
from distcron_app.checks.doctor.runner import diagnose
from distcron_app.clock import Clock, utc_now
from distcron_app.conf import get_config, setting_errors
from distcron_app.locks.levels import close_backends
from distcron_app.management.cli.arguments import seconds
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, FAILED, USAGE, Exit
from distcron_app.management.cli.output import states
from distcron_app.management.cli.output.console import Console, display_width, pad, wrap
from distcron_app.platforms import IS_POSIX
from distcron_app.queries.documents.findings import DIAGNOSIS, serialize_finding
from distcron_app.queries.findings import AREAS, OK, PROBLEM, WARNING, Finding, merge_passed
from distcron_app.queries.json_schema import Schemas, iso
from distcron_app.workers.attempts.memory import resident_mb

HELP = gettext_lazy("Run health checks; exit 1 if any fail.")
EXAMPLES = ("", "--deploy --wait", "--redis-latency 1 --json")

SCHEMAS: Schemas = {"doctor": [DIAGNOSIS]}

_WAIT_SECONDS = 60.0
_GAP = "  "
# Text is never wrapped to fewer cells than this.
_MIN_WIDTH = 20
_LEVEL_STYLES = {
    OK: ("ok", gettext_lazy("ok")),
    WARNING: ("warn", gettext_lazy("warning")),
    PROBLEM: ("bad", gettext_lazy("problem")),
}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--strict", action="store_true", help=_("Also exit 1 on warnings."))
    parser.add_argument(
        "--deploy",
        action="store_true",
        help=_("Include Django's deployment checks, and check for alert recipients."),
    )
    parser.add_argument(
        "--wait",
        type=seconds,
        nargs="?",
        const=_WAIT_SECONDS,
        metavar="DURATION",
        help=_("First wait for nodes that are starting, for at most this long (default: 60 s)."),
    )
    parser.add_argument(
        "--fix-hints", action="store_true", help=_("Print only the suggested fixes.")
    )
    parser.add_argument(
        "--redis-latency",
        type=seconds,
        metavar="SECONDS",
        help=_("Sample each Redis server's latency for this long (default: 200 pings)."),
    )
    parser.add_argument(
        "--supervisor-conf",
        default="",
        metavar="PATH",
        help=_("Supervisor configuration file or directory to check, besides those in /etc."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    start_method = _check_start_method()
    not_ready = []
    # call_command(wait=True) passes True instead of a number.
    if limit := _WAIT_SECONDS if options["wait"] is True else options["wait"]:
        text = _("Waiting up to %g s for the nodes.") % limit
        not_ready = wait_for_nodes(limit, Clock(), lambda: console.info(text))
    shown = ""

    def progress(subject: str, fraction: float) -> None:
        nonlocal shown
        params = {"subject": subject, "percent": int(min(fraction, 1.0) * 100)}
        line = _("measuring %(subject)s: %(percent)d %%") % params
        if line != shown and console.err.is_tty and not console.options.is_quiet:
            shown = line
            console.err.overwrite(line)

    try:
        findings = diagnose(
            latency_seconds=options["redis_latency"],
            supervisor_conf=options["supervisor_conf"],
            progress=progress,
            deploy=options["deploy"],
        )
    except OSError as error:
        text = _("--supervisor-conf cannot be read: %s") % (error.strerror or error)
        raise Exit(USAGE, text) from error
    finally:
        if shown:
            console.err.overwrite()
    findings += start_method + not_ready
    counts = {level: sum(each.level == level for each in findings) for level in _LEVEL_STYLES}
    has_warnings = any(each.level == WARNING and not each.is_advice for each in findings)
    healthy = not counts[PROBLEM] and not (options["strict"] and has_warnings)
    if console.options.as_json:
        console.json(
            "doctor",
            at=iso(utc_now()),
            distcron=distcron_app.__version__,
            healthy=healthy,
            problems=counts[PROBLEM],
            warnings=counts[WARNING],
            findings=[serialize_finding(finding) for finding in findings],
        )
    elif options["fix_hints"]:
        console.details(list(_fixes(findings)))
    else:
        _show_table(console, findings)
    problems = ngettext("%d problem", "%d problems", counts[PROBLEM]) % counts[PROBLEM]
    warnings = ngettext("%d warning", "%d warnings", counts[WARNING]) % counts[WARNING]
    if not healthy:
        is_outage = any(finding.is_outage for finding in findings)
        raise Exit(DEPENDENCY_DOWN if is_outage else FAILED, f"{problems}, {warnings}")
    console.info(f"{problems}, {warnings}")


def _check_start_method() -> list[Finding]:
    """Return a finding on whether a node could fork its workers, judging by this process.

    Call it before opening connections. The check is skipped under ``call_command()``, where the
    process has done more than load the project and the result would be meaningless.
    """
    if not IS_POSIX or "schedulerctl" not in sys.orig_argv or setting_errors():
        return []
    from distcron_app.workers.node_side.startup import find_hazards

    # If the system checks raise, a node would not start, and doctor's other checks report why.
    with contextlib.suppress(Exception):
        # Run the system checks as a node does before it forks, so that this process has loaded the
        # same modules. The checks import the URLconf, and Pillow for an ImageField.
        run_checks()
    close_backends()
    used, megabytes = os.times(), resident_mb(os.getpid()) or 0.0
    method = get_config().worker_start_method
    hazards, cpu_seconds = find_hazards(method), used.user + used.system
    return [evaluate_start_method(method, hazards, load_seconds=cpu_seconds, megabytes=megabytes)]


def _fixes(findings: Sequence[Finding]) -> Iterator[tuple[str, str]]:
    """Yield the area and text of each distinct fix."""
    seen = set()
    for finding in findings:
        if finding.level != OK and finding.fix and finding.fix not in seen:
            seen.add(finding.fix)
            yield finding.area_name, finding.fix


def _show_table(console: Console, findings: Sequence[Finding]) -> None:
    marks = {level: states.cell(state, label) for level, (state, label) in _LEVEL_STYLES.items()}
    mark_width = max(display_width(mark.text) for mark in marks.values())
    area_width = max(display_width(str(label)) for label in AREAS.values())
    indent = mark_width + area_width + 2 * len(_GAP)
    for finding in merge_passed(findings):
        mark = marks[finding.level]
        head = console.out.colourize(pad(console.out.escape(mark.text), mark_width), mark.colour)
        area = pad(finding.area_name, area_width)
        for line in _paragraphs(console, finding, indent):
            console.out.write(f"{head}{_GAP}{area}{_GAP}{line}")
            head, area = " " * mark_width, " " * area_width


def _paragraphs(console: Console, finding: Finding, indent: int) -> Iterator[str]:
    """Yield the lines of a finding, wrapped only on a terminal."""
    summary = f"{finding.subject}: {finding.text}" if finding.subject else finding.text
    fix = _("fix: %s") % finding.fix if finding.fix else ""
    for text in filter(None, (summary, finding.consequence, fix)):
        shown = console.out.escape(text)
        if console.out.is_tty and not console.options.is_wide:
            yield from wrap(shown, max(_MIN_WIDTH, console.out.columns - indent))
        else:
            yield shown
