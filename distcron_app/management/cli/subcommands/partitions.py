"""``schedulerctl partitions``."""

import functools
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, Literal

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app import lifecycle
from distcron_app.lifecycle import PARTITIONS_AHEAD, PERIODS, Partition
from distcron_app.lifecycle.history import partition_pruning
from distcron_app.management.cli.arguments import add_actions, add_change_flags, integer_between
from distcron_app.management.cli.exits import INTERRUPTED, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize
from distcron_app.management.cli.output.console import Column, Console
from distcron_app.management.cli.output.progress import current_command_line, defer_interrupt
from distcron_app.operations import actions
from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    DATETIME,
    INTEGER,
    STRING,
    Document,
    Schemas,
    array,
    iso,
    nullable,
    record,
)
from distcron_app.timetable.text.phrases import data_size, group_digits

HELP = gettext_lazy("Manage partitions of the runs table.")
EXAMPLES = ("", "--json")

_PARTITION = Document[Partition](
    name=(STRING, lambda partition: partition.name),
    start=(nullable(DATETIME), lambda partition: iso(partition.start)),
    end=(nullable(DATETIME), lambda partition: iso(partition.end)),
    runs=(INTEGER, lambda partition: partition.rows),
    size_bytes=(COUNT, lambda partition: partition.size_bytes),
)
_PARTITIONS = array(_PARTITION)
SCHEMAS: Schemas = {
    "partitions": [record(partitions=nullable(_PARTITIONS))],
    "partitions enable": [record(dry_run=BOOLEAN, made=_PARTITIONS)],
    "partitions extend": [record(dry_run=BOOLEAN, made=_PARTITIONS)],
    "partitions prune": [record(dry_run=BOOLEAN, dropped=_PARTITIONS)],
    "partitions disable": [record(dry_run=BOOLEAN, joined=_PARTITIONS)],
}

_COLUMNS = (
    Column(title=gettext_lazy("PARTITION"), flexible=True),
    Column(title=gettext_lazy("FROM")),
    Column(title=gettext_lazy("TO")),
    Column(title=gettext_lazy("RUNS"), right=True),
    Column(title=gettext_lazy("SIZE"), right=True),
)


def add_arguments(parser: CommandParser) -> None:
    enable, extend, *others = add_actions(
        parser,
        enable=_("Store future runs in partitions. Existing runs are not moved."),
        extend=_("Create upcoming partitions. Nodes also do this automatically."),
        prune=_("Drop partitions past retention. Nodes also do this automatically."),
        disable=_("Merge the partitions into one table. This blocks all nodes."),
    )
    enable.add_argument(
        "--by", choices=PERIODS, default="month", help=_("Period per partition (default: month).")
    )
    extend.add_argument(
        "--by",
        choices=PERIODS,
        help=_("Period per partition (default: same as the latest partition)."),
    )
    extend.add_argument(
        "--ahead",
        type=integer_between(1, 100),
        default=PARTITIONS_AHEAD,
        metavar="N",
        help=_("Number of upcoming partitions (default: 3)."),
    )
    for action in (enable, extend, *others):
        add_change_flags(action)


def handle(console: Console, options: dict[str, Any]) -> None:
    action = options["action"]
    if action == "enable":
        change = functools.partial(lifecycle.partition_runs, options["by"], say=console.info)
        planned = change(dry_run=True)
        question = _("Partition runs from %s onwards?") % _day(planned[0].start)
        _change(console, options, "made", planned, change, question)
    elif action == "extend":
        change = functools.partial(lifecycle.extend_partitions, options["ahead"], options["by"])
        _change(console, options, "made", change(dry_run=True), change)
    elif action == "disable":
        planned = lifecycle.join_partitions(dry_run=True)
        question = _("Copy all runs into one table? All nodes are blocked until this finishes.")
        _change(console, options, "joined", planned, lifecycle.join_partitions, question)
    elif action == "prune":
        _prune(console, options)
    else:
        _list(console, options)


def _list(console: Console, options: dict[str, Any]) -> None:
    partitions = lifecycle.partitions()
    if console.options.as_json:
        rows = None if partitions is None else _PARTITION.serialize_all(partitions)
        console.json("partitions", partitions=rows)
    elif partitions is None:
        console.line(_("The runs table is not partitioned."))
    else:
        _table(console, partitions)


def _prune(console: Console, options: dict[str, Any]) -> None:
    planned = partition_pruning.expired_partitions()
    count = len(planned)
    question = ngettext("Drop %d partition?", "Drop %d partitions?", count) % count
    with defer_interrupt() as stopped:

        def should_continue(name: str, percent: int) -> bool:
            console.info(
                _("%(name)s: %(percent)d %% aggregated") % {"name": name, "percent": percent}
            )
            return not stopped.is_set()

        def operation() -> Sequence[Partition]:
            dropped = partition_pruning.drop_partitions(should_continue)
            if not stopped.is_set():
                for name in {each.name for each in planned} - {each.name for each in dropped}:
                    message = _("%s: too many runs must be retained, so it is pruned row by row.")
                    console.info(message % name)
            return dropped

        _change(console, options, "dropped", planned, operation, question)
    if stopped.is_set():
        message = _("interrupted; runs in detached partitions are hidden. To continue: %s")
        raise Exit(INTERRUPTED, message % current_command_line())


def _change(
    console: Console,
    options: dict[str, Any],
    verb: Literal["made", "dropped", "joined"],
    planned: Sequence[Partition],
    operation: Callable[[], Sequence[Partition]],
    question: str = "",
) -> None:
    user = authorize(options, actions.CHANGE_PARTITIONS)
    dry_run = options["dry_run"]
    changed = planned
    if not dry_run:
        if planned and question:
            console.confirm(question, confirmed=options["yes"])
        changed = actions.CHANGE_PARTITIONS.perform(verb, operation, **actor_kwargs(user, options))
    if console.options.as_json:
        rows = _PARTITION.serialize_all(changed)
        console.json(f"partitions {options['action']}", dry_run=dry_run, **{verb: rows})
        return
    if changed:
        _table(console, changed)
    else:
        console.line(_("Nothing to do."))
    if dry_run:
        console.dry_run_notice()


def _table(console: Console, partitions: Sequence[Partition]) -> None:
    rows = [
        [
            partition.name,
            _day(partition.start),
            _day(partition.end),
            group_digits(partition.rows),
            data_size(partition.size_bytes),
        ]
        for partition in partitions
    ]
    console.table(_COLUMNS, rows)


def _day(at: datetime) -> str:
    return f"{at:%Y-%m-%d}"
