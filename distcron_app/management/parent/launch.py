"""Check the command of ``--with``, and turn this process into the parent."""

import dataclasses
import os
import pickle
import re
import shutil
import sys
import sysconfig
import uuid
from collections.abc import Sequence
from typing import NoReturn

from django.conf import settings
from django.db import connections
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.management.node.node_options import NodeOptions
from distcron_app.management.parent import posix, slim
from distcron_app.management.parent.alert_sender import plan_alarm
from distcron_app.management.parent.loop import Parent
from distcron_app.management.parent.plan import HotRestartPlan, ParentLog, Plan
from distcron_app.management.parent.service import SERVER_ONLY_VARIABLES
from distcron_app.management.parent.sources import SourceWatcher
from distcron_app.platforms import IS_POSIX, native
from distcron_app.platforms.origin import Invocation, original_environment, original_invocation
from distcron_app.platforms.releases import find_release_links
from distcron_app.workers.node_side.group import START_SECONDS
from distcron_app.workers.processes import own_age_seconds

_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_SHELL_SYNTAX = re.compile(r"^\w+=|\$[\w{}]*|[|&;<>`]+")
_DEVELOPMENT_SERVER = re.compile(r"\srunserver|\s--reload(?![\w-])")
# The variables that select the settings, which the server must share with the node, and the options
# that set them. The second is from django-configurations.
_SETTINGS_VARIABLES = {
    "DJANGO_SETTINGS_MODULE": "--settings",
    "DJANGO_CONFIGURATION": "--configuration",
}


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
        # Also look in the virtualenv's scripts, because a process manager does not activate it.
        if program := shutil.which(words[0], path=sysconfig.get_path("scripts")):
            return [program, *words[1:]]
        message = _("%r was not found or is not executable. Install it, or give its full path.")
        if words[0] in ("manage.py", "runserver"):
            message = _('%r is not a program. Use "python manage.py runserver".')
        raise ValueError(message % words[0])
    return words


def refuse_implicit_debug(server: Sequence[str]) -> None:
    """Raise ValueError if a production server would get DEBUG from settings that nobody has named.

    The server gets the node's settings, so the default in ``manage.py`` replaces the one in
    ``wsgi.py``. Leaving each with its own default would run the jobs on another database.
    """
    if not settings.DEBUG or _DEVELOPMENT_SERVER.search(" ".join(server)):
        return
    # Other systems do not tell the caller's variables from those that manage.py has set.
    given = original_environment() if sys.platform in ("linux", "win32") else {}
    options = {argument.partition("=")[0] for argument in sys.argv}
    for name, option in _SETTINGS_VARIABLES.items():
        if name in os.environ and given.get(name) != os.environ[name] and option not in options:
            message = _(
                "the site would serve debug pages, because manage.py has chosen %(value)s, which "
                "turns DEBUG on. Name your production settings in %(name)s or %(option)s. For "
                "development, pass --reload or %(option)s=%(value)s."
            )
            raise ValueError(message % {"name": name, "option": option, "value": os.environ[name]})


def run_reloader(sources: SourceWatcher) -> int:
    """Run as the node's parent under ``--reload`` without a server; return the exit code."""
    log = ParentLog(messages=_messages(), as_json=False, node_name="")
    return Parent(Plan(node=original_invocation(), log=log), sources).run()


def run_site(
    server: list[str] | None, config: Config, sources: SourceWatcher | None, options: NodeOptions
) -> int:
    """Run as the node's parent under ``--with``, ``--sleep`` or ``--hot-restart``.

    ``sources`` is the file watcher of ``--reload``. Without it, on POSIX, this process is replaced
    with a smaller one that has no Django, and the call does not return.
    """
    connections.close_all()
    # Only Windows needs an explicit zone. Elsewhere, Django puts TIME_ZONE in the environment.
    zone = None if IS_POSIX else timezone.get_default_timezone()
    as_json = options.log == "json"
    log = ParentLog(messages=_messages(), as_json=as_json, node_name=config.label, zone=zone)
    if server and (names := _reverted_variables()):
        log("warning", "variables_reverted", names=", ".join(names))
    node = original_invocation()
    for name in SERVER_ONLY_VARIABLES:
        node.environment.pop(name, None)
    # The parent frees its memory by replacing itself with a script without Django (see slim.py).
    # That needs exec(), which Windows lacks, and is not done under --reload, whose watcher needs
    # Django.
    is_slim = IS_POSIX and not sources
    parent_id = str(uuid.uuid4()) if options.hot_restart else ""
    plan = Plan(
        node=node,
        server=Invocation(server, _server_environment()) if server else None,
        drain_seconds=config.long_drain_seconds,
        short_drain_seconds=config.short_drain_seconds,
        log=log,
        alarm=plan_alarm(config, node, log, parent_id=parent_id) if is_slim else None,
        sleeps=options.sleeps,
        # Set no load limit on Windows, where a node never reports readiness, or under --reload,
        # where it may be stopped in a debugger.
        load_limit_seconds=START_SECONDS if is_slim else None,
        launch_seconds=own_age_seconds() if is_slim else 0.0,
    )
    if not is_slim:
        return Parent(plan, sources).run()
    _become_parent(_add_hot_restart(plan, config, parent_id) if options.hot_restart else plan)


def _add_hot_restart(plan: Plan, config: Config, parent_id: str) -> Plan:
    # Give the children their directory by name, because the parent's working directory may be
    # deleted.
    node = plan.node._replace(directory=os.path.realpath(plan.node.directory or os.curdir))
    started_at, links = Clock().monotonic(), find_release_links(node)
    for link in links.bypassed:
        # The command line bypasses these symbolic links, so a restart would not follow them to a
        # new release. Warn only about a link named "current", because other links may be mere
        # shortcuts.
        if os.path.basename(link.path) == "current":
            plan.log("warning", "release_pinned", link=link.path, release=link.target)
    server = plan.server
    if server:
        # Set PWD, because on SIGHUP gunicorn changes to the directory that PWD named at its start.
        environment = {**server.environment, "PWD": os.getcwd()}
        server = links.unpin(Invocation(server.arguments, environment, os.getcwd()))
    alarm = plan_alarm(config, node, plan.log, topic="restart")
    hot = HotRestartPlan(
        parent_id, links, dataclasses.replace(alarm, failing_seconds=0), started_at
    )
    return plan._replace(node=node, server=server, hot_restart=hot)


def _become_parent(plan: Plan) -> NoReturn:
    request = posix.scratch_file(pickle.dumps(plan))
    os.set_inheritable(request.fileno(), True)
    python, *arguments = plan.node.arguments
    # -S leaves out what sitecustomize and .pth files load, such as a tracing agent.
    command = [python, "-S", "-P", slim.__file__, *arguments]
    if plan.hot_restart:
        command = plan.hot_restart.links.unpin(Invocation(command, {})).arguments
    posix.replace_process(command, {**os.environ, slim.VARIABLE: str(request.fileno())})


def _server_environment() -> dict[str, str]:
    """Return the server's environment, with the original values of changed or removed variables.

    The server loads the settings again, and so needs them as they were. Added variables stay,
    because some projects read their ``.env`` file only in ``manage.py``.
    """
    # Without UWSGI_DIE_ON_TERM, uWSGI 2.0 reloads on SIGTERM instead of exiting. Unlike a flag, a
    # variable also reaches a uWSGI that a script starts.
    environment = {"UWSGI_DIE_ON_TERM": "1", **os.environ, **original_environment()}
    for name in _SETTINGS_VARIABLES:
        if name in os.environ:
            environment[name] = os.environ[name]
    return environment


def _reverted_variables() -> list[str]:
    """Return the variables whose new values the server does not get.

    TZ is left out, because Django sets it in the server too.
    """
    server = _server_environment()
    return sorted(name for name in os.environ if name != "TZ" and server[name] != os.environ[name])


def _messages() -> dict[str, str]:
    return {
        "alert_not_sent": _("cannot send the node's alert to %(recipient)s: %(cause)s"),
        "node_asleep": _("the node is asleep"),
        "node_not_ready": _("the node was not ready after %(seconds)d s, and was killed"),
        "node_restarting": _("the node exited with code %(code)d; restarting it in %(seconds)d s"),
        "node_not_started": _("cannot start the node: %(cause)s; retrying in %(seconds)d s"),
        "node_stopped": _("the node was drained, and stays stopped until this command restarts"),
        "node_replacing": _("starting a new node beside the running one"),
        "release_pinned": _(
            "the command line stays on %(release)s when %(link)s moves; "
            "give manage.py and any virtualenv by their full paths through that link, "
            "and restart the service"
        ),
        "retired_node_exited": _("a retired node exited with code %(code)d"),
        "server_exited": _("the server exited with code %(code)d; draining the node"),
        "server_covering": _("starting the server again for the rest of the node's drain"),
        "server_down": _(
            "the server does not stay up; stopping the node's jobs to end the command"
        ),
        "server_not_started": _("cannot start the server: %(cause)s; check the program's #! line"),
        "server_not_stopping": _(
            "the server is still running %(seconds)d s after SIGTERM; "
            "send a second stop signal to kill it"
        ),
        "server_restarting": _("the server exited with code %(code)d; restarting it"),
        "signal_unhandled": _("ignored %(signal)s, because the server has no handler for it"),
        "sleep_ended": _("stopping the sleeping node"),
        "upgrade_refused": _(
            "ignored SIGUSR2, because the server cannot be replaced in place; restart this command"
        ),
        "variables_reverted": _(
            "the server gets the original values of %(names)s; "
            "if manage.py changes them, do the same in wsgi.py or asgi.py"
        ),
    }
