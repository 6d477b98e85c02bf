"""``schedulerctl test-notify``."""

import dataclasses
import difflib
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.conf import Config, get_config, is_email_address
from distcron_app.conf.recipients import resolve_recipients
from distcron_app.management.cli.arguments import add_user
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, NOT_FOUND, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_schedule
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.alerts import AlertDelivery, configured_recipients
from distcron_app.queries.json_schema import BOOLEAN, STRING, Schemas, array, enum, record

HELP = gettext_lazy("Send a test alert.")
EXAMPLES = ("ops", "invoice-close --json")

SCHEMAS: Schemas = {
    "test-notify": [
        record(
            messages=array(
                record(
                    recipient=STRING,
                    by=enum("mail", "webhook"),
                    addresses=array(STRING),
                    sent=BOOLEAN,
                    error=STRING,
                )
            )
        )
    ]
}

_COLUMNS = (
    Column(title=gettext_lazy("RECIPIENT")),
    Column(title=gettext_lazy("VIA")),
    Column(title=gettext_lazy("OUTCOME"), flexible=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "recipient",
        nargs="?",
        metavar="CHANNEL_OR_KEY",
        help=_(
            "A channel, an email address, or a schedule key to test its recipients (default: "
            "all channels)."
        ),
    )
    add_user(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.SEND_TEST_ALERT)
    targets = _resolve_recipients(options["recipient"], get_config())
    deliveries = actions.SEND_TEST_ALERT.perform(targets, **actor_kwargs(user))
    if console.options.as_json:
        console.json("test-notify", messages=list(map(dataclasses.asdict, deliveries)))
    else:
        console.table(_COLUMNS, [_row(delivery) for delivery in deliveries])
    for warning in {delivery.warning for delivery in deliveries} - {""}:
        console.info(warning, "yellow")
    failed = [delivery for delivery in deliveries if not delivery.sent]
    if failed:
        names = ", ".join(delivery.recipient for delivery in failed)
        raise Exit(DEPENDENCY_DOWN, _("could not send to %s.") % names)


def _resolve_recipients(target: str | None, config: Config) -> Sequence[str]:
    if target is None:
        configured = configured_recipients()
        if not configured:
            message = _("no channels are configured. Set DISTCRON['NOTIFY_CHANNELS'].")
            raise Exit(NOT_FOUND, message)
        return configured
    if target in config.channels or is_email_address(target):
        return (target,)
    suggestions = difflib.get_close_matches(target, config.channels, n=1, cutoff=0.5)
    if suggestions and not Schedule.objects.filter(key=target).exists():
        message = _("%(word)r: neither a channel nor a schedule. Did you mean %(nearest)s?")
        raise Exit(NOT_FOUND, message % {"word": target, "nearest": suggestions[0]})
    named = resolve_recipients(find_schedule(target).notify, config)
    if not named:
        raise Exit(NOT_FOUND, _("schedule %r: has no recipients.") % target)
    return named


def _row(delivery: AlertDelivery) -> list[Cell | str]:
    name = delivery.recipient
    if delivery.addresses not in ([], [name]):
        name = f"{name} ({', '.join(delivery.addresses)})"
    by = _("webhook") if delivery.by == "webhook" else _("email")
    outcome = Cell("✔ " + _("accepted"), "green")
    if delivery.warning:
        outcome = Cell("! " + _("not delivered"), "yellow")
    elif not delivery.sent:
        outcome = Cell(f"✖ {delivery.error}", "red")
    return [name, by, outcome]
