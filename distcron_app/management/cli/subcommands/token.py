"""``schedulerctl token``."""

from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.instants import database_now
from distcron_app.management.cli.arguments import (
    add_actions,
    add_change_flags,
    add_until,
    integer_between,
)
from distcron_app.management.cli.exits import NOT_FOUND, USAGE, Exit, usage_errors
from distcron_app.management.cli.lookup import actor_name, permitted_user, until_option
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.models import ApiToken
from distcron_app.models.relations import related_rows
from distcron_app.models.users import with_users
from distcron_app.operations.tokens import create_token, revoke_token
from distcron_app.queries.json_schema import (
    BOOLEAN,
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
from distcron_app.queries.scheduling.related_rows import describe_rows
from distcron_app.text.formatting import format_relative

HELP = gettext_lazy("List, create or revoke API tokens.")
EXAMPLES = ('create siti --name "deploy script" --until +90d', "--json")

_TOKEN = Document[ApiToken](
    id=(nullable(INTEGER), lambda token: token.pk),
    name=(STRING, lambda token: token.name),
    user=(STRING, lambda token: _username(token)),
    hint=(STRING, lambda token: token.hint),
    created_at=(DATETIME, lambda token: iso(token.created_at)),
    expires_at=(nullable(DATETIME), lambda token: iso(token.expires_at)),
    last_used_at=(nullable(DATETIME), lambda token: iso(token.last_used_at)),
)
SCHEMAS: Schemas = {
    "token": [
        record(tokens=array(_TOKEN)),
        record(dry_run=BOOLEAN, token=_TOKEN, text=nullable(STRING)),
        record(dry_run=BOOLEAN, revoked=_TOKEN),
    ]
}

_COLUMNS = (
    Column(title=gettext_lazy("ID"), right=True),
    Column(title=gettext_lazy("NAME"), flexible=True),
    Column(title=gettext_lazy("USER"), flexible=True),
    Column(title=gettext_lazy("TOKEN")),
    Column(title=gettext_lazy("LAST USED")),
    Column(title=gettext_lazy("UNTIL")),
)


def add_arguments(parser: CommandParser) -> None:
    create, revoke = add_actions(
        parser,
        create=_("Create an API token. It is shown only once."),
        revoke=_("Revoke an API token immediately."),
    )
    create.add_argument(
        "owner", metavar="USER", help=_("User whose identity and permissions the token has.")
    )
    create.add_argument(
        "--name",
        required=True,
        metavar="TEXT",
        help=_("Name of the client that will use the token."),
    )
    add_until(create)
    revoke.add_argument("token", type=integer_between(1, 10**9), metavar="ID", help=_("Token ID."))
    for action in (create, revoke):
        add_change_flags(action, has_user=False)


def handle(console: Console, options: dict[str, Any]) -> None:
    _ACTIONS[options["action"]](console, options)


def _list(console: Console, options: dict[str, Any]) -> None:
    tokens = list(with_users(ApiToken.objects.all()))
    if console.options.as_json:
        console.json("token", tokens=_TOKEN.serialize_all(tokens))
    elif tokens:
        now, zone_name = database_now(), console.zone
        console.table(_COLUMNS, [_row(token, zone_name, now) for token in tokens])
    else:
        console.info(
            _(
                "No tokens yet. To create one: "
                "python manage.py schedulerctl token create USER --name NAME"
            )
        )


def _create(console: Console, options: dict[str, Any]) -> None:
    owner = permitted_user(options["owner"])
    if owner is None or not options["name"].strip():
        raise Exit(USAGE, _("--name must not be empty."))
    until = until_option(options["until"], console.zone) if options["until"] else None
    dry_run = options["dry_run"]
    with usage_errors(), console.rollback_if_dry_run(dry_run):
        token, text = create_token(
            owner,
            options["name"],
            expires_at=until,
            reason=options["reason"],
            actor=actor_name(),
            via="cli",
        )
    if console.options.as_json:
        # Hide a dry run's token, which was rolled back and would never authenticate.
        data = _TOKEN.serialize(token) | ({"id": None, "hint": ""} if dry_run else {})
        console.json("token", dry_run=dry_run, token=data, text=None if dry_run else text)
        return
    if dry_run:
        console.info(
            _("A token would be created with the permissions of %s.") % owner.get_username()
        )
        return
    console.info(
        _("This token has the permissions of %s. It is shown only once:") % owner.get_username()
    )
    console.line(text)


def _revoke(console: Console, options: dict[str, Any]) -> None:
    token = with_users(ApiToken.objects.all()).filter(pk=options["token"]).first()
    if token is None:
        message = _("token %d: not found. See: python manage.py schedulerctl token")
        raise Exit(NOT_FOUND, message % options["token"])
    data, dry_run = _TOKEN.serialize(token), options["dry_run"]
    related = related_rows(ApiToken, [token.pk]).get(token.pk)
    also = "; ".join(describe_rows(related.deleted if related else ()))
    with console.rollback_if_dry_run(dry_run):
        revoke_token(token, reason=options["reason"], actor=actor_name(), via="cli")
    if console.options.as_json:
        console.json("token", dry_run=dry_run, revoked=data)
        return
    message = _("Token %s is revoked.")
    preview = _("Token %s would be revoked.")
    console.info((preview if dry_run else message) % token)
    if also:
        console.info(_("These related objects are also deleted: %s.") % also)


def _row(token: ApiToken, zone_name: str, now: datetime) -> list[Cell | str]:
    used, until = token.last_used_at, token.expires_at
    end = "-" if until is None else times.format_short_datetime(until, zone_name, now)
    return [
        str(token.pk),
        token.name,
        _username(token),
        f"{token.hint}…",
        _("never") if used is None else format_relative(used, now),
        states.cell("failed", _("expired")) if token.is_over(now) else end,
    ]


_ACTIONS = {None: _list, "create": _create, "revoke": _revoke}


def _username(token: ApiToken) -> str:
    return str(token.user.get_username()) if hasattr(token, "user") else ""
