"""``schedulerctl delete``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.exits import PARTIAL, REFUSED, Exit
from distcron_app.management.cli.lookup import (
    actor_kwargs,
    authorize,
    find_schedules,
    require_unchanged,
)
from distcron_app.management.cli.output.console import Console
from distcron_app.operations import actions
from distcron_app.queries.chains.lost_parents import follower_keys, followers_warning
from distcron_app.queries.json_schema import BOOLEAN, STRING, Schemas, array, record
from distcron_app.queries.scheduling.related_rows import deleted_with, describe_rows, protections

HELP = gettext_lazy("Delete schedules. Their run history is kept.")
EXAMPLES = (
    'invoice-close --reason "replaced" --dry-run',
    'invoice-close mail-digest --reason "replaced" --yes',
)

_RESULT = {"dry_run": BOOLEAN, "deleted": array(STRING)}
_DETAILS = {"protected": array(STRING), "related": array(STRING), "followers": array(STRING)}
SCHEMAS: Schemas = {"delete": [record(_RESULT), record(_RESULT, **_DETAILS)]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("keys", nargs="+", metavar="KEY", help=_("One or more schedule keys."))
    add_change_flags(parser, requires_reason=True)


def handle(console: Console, options: dict[str, Any]) -> None:
    """Delete the schedules, except those that the project's own objects protect.

    Delete nothing if any key is unknown or belongs to a schedule defined in code.
    """
    schedules = find_schedules(options["keys"])
    user = authorize(options, actions.DELETE, schedules)
    for schedule in schedules:
        if not actions.DELETE.applies_to(schedule):
            params = {"key": schedule.handle, "place": schedule.place_in_code}
            raise Exit(REFUSED, schedule.workload.delete_in_code % params)
    refusals, dry_run = protections(schedules), options["dry_run"]
    protected = {each.key: refusals[each.pk] for each in schedules if each.pk in refusals}
    schedules = [each for each in schedules if each.pk not in refusals]
    keys = [schedule.key for schedule in schedules]
    related = describe_rows(deleted_with(schedule.pk for schedule in schedules))
    also = _("These related objects are also deleted: %s.") % "; ".join(related) if related else ""
    followers = follower_keys([schedule.pk for schedule in schedules])
    notes = {str(schedule.workload.deletion_note) for schedule in schedules}
    also = " ".join(filter(None, [also, followers_warning(followers), *notes]))
    if keys and not dry_run:
        question = _("Delete %s? This cannot be undone.") % ", ".join(keys)
        console.confirm(f"{also} {question}".lstrip(), confirmed=options["yes"])
        require_unchanged(schedules)
        result = actions.DELETE.perform(schedules, **actor_kwargs(user, options))
        keys = [schedule.key for schedule in result.changed]
        protected |= {schedule.key: message for schedule, message in result.protected}
    if console.options.as_json:
        details = {"protected": list(protected), "related": related, "followers": followers}
        extra = details if any(details.values()) else {}
        console.json("delete", dry_run=dry_run, deleted=keys, **extra)
    else:
        for key in keys:
            console.line((_("Would delete %s.") if dry_run else _("Deleted %s.")) % key)
        if also:
            console.line(also)
        if dry_run:
            console.dry_run_notice()
    if protected:
        raise Exit(PARTIAL if keys else REFUSED, " ".join(protected.values()))
