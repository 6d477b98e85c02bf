"""Check the command of ``--with``, and turn this process into the parent."""

from __future__ import annotations

import dataclasses
import json
import os
import re
import shutil
import sys
from collections.abc import Sequence

from django.db import connections
from django.utils.translation import gettext as _

from distcron_app.management.parent import posix, slim
from distcron_app.management.parent.log import ParentLog
from distcron_app.management.parent.loop import Parent
from distcron_app.management.parent.site_loop import SiteParent
from distcron_app.management.parent.sources import SourceWatcher
from distcron_app.platforms import IS_POSIX, native

_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_SHELL_SYNTAX = re.compile(r"^\w+=|\$[\w{}]*|[|&;<>`]+")


def parse_server(commands: Sequence[str]) -> list[str]:
    """Return the server's arguments. Raise ValueError unless there is one command that can run."""
    try:
        words = native.split_command(commands[0])
    except ValueError:
        raise ValueError(_("the command has an unclosed quote or ends in a backslash.")) from None
    if len(commands) > 1 or not words:
        raise ValueError(_('give one command, such as "gunicorn mysite.wsgi".'))
    if syntax := _SHELL_SYNTAX.search(_QUOTED.sub(" ", commands[0].strip())):
        message = _('%(text)r needs a shell. Use "%(shell)s", or quote it to pass it as text.')
        raise ValueError(message % {"text": syntax[0], "shell": native.SHELL_EXAMPLE})
    if not shutil.which(words[0]):
        message = _("%r was not found or is not executable. Install it, or give its full path.")
        if words[0] in ("manage.py", "runserver"):
            message = _('%r is not a program. Use "python manage.py runserver".')
        raise ValueError(message % words[0])
    return words


def run_reloader(sources: SourceWatcher) -> int:
    """Be the parent of a node alone, and return the exit code."""
    return Parent(_node_command(), sources).run()


def run_site(
    server: list[str], sources: SourceWatcher | None, *, as_json: bool, node_name: str
) -> int:
    """Be the parent of a node and a server. Without ``sources``, this replaces the process."""
    connections.close_all()
    log = ParentLog(messages=_messages(), as_json=as_json, node_name=node_name)
    if sources or not IS_POSIX:  # Windows cannot replace a process
        return SiteParent(_node_command(), server, log=log, sources=sources).run()
    request = json.dumps({"server": server, "log": dataclasses.asdict(log)})
    python, *arguments = _node_command()
    # -S leaves out what sitecustomize and .pth files load, such as a tracing agent.
    command = [python, "-S", "-P", slim.__file__, *arguments]
    posix.replace_process(command, {**os.environ, slim.VARIABLE: request})


def _node_command() -> list[str]:
    """Repeat this command line, because projects put set-up code in ``manage.py``."""
    return [sys.executable, *sys.orig_argv[1:]]


def _messages() -> dict[str, str]:
    return {
        "node_restarting": _("the node exited with code %(code)d; restarting it in %(seconds)d s"),
        "node_not_started": _("cannot start the node: %(cause)s; retrying in %(seconds)d s"),
        "node_stopped": _("the node was drained, and stays stopped until this command restarts"),
        "server_exited": _("the server exited with code %(code)d; draining the node"),
        "server_not_started": _("cannot start the server: %(cause)s; check the program's #! line"),
        "server_restarting": _("the server exited on SIGHUP; restarting it"),
    }
