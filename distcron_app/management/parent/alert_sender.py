"""The process that reports a node that cannot start, or its recovery.

It runs the node's command again, in a mode that skips the system checks and only sends the
messages. If the project does not load, this process sends them itself, with the settings that the
parent has saved. The parent passes those in a JSON request. It keeps its code through a hot
restart, so after an upgrade of distcron, the request comes from another release.
"""

import contextlib
import dataclasses
import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from datetime import datetime
from pathlib import PurePath
from typing import Any
from uuid import UUID

import django
from django.conf import global_settings, settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.translation import gettext as _

from distcron_app.conf import Channel, Config
from distcron_app.conf.config import get_valid_config
from distcron_app.database.connection import database_name
from distcron_app.database.limits import limit_connections, response_deadline
from distcron_app.errors import LockUnavailable
from distcron_app.jobs.secrets.masking import find_secrets, mask
from distcron_app.management.parent import lifeline, posix
from distcron_app.management.parent.alarm import AlarmPlan
from distcron_app.management.parent.plan import ParentLog
from distcron_app.platforms.origin import Invocation, original_environment, python_command
from distcron_app.workers.attempts.error_text import exception_line, hide_credentials

# Lazy, because importing these requires configured settings.
lazy from distcron_app.lifecycle import node_controls
lazy from distcron_app.locks import lock_directory
lazy from distcron_app.notifications import http, node_alerts

_TIMEOUT_SECONDS = 120
# The exit code that shows that the project has sent the alert. It is not 0, because a project's
# code may exit with 0 while it loads.
_EXIT_HANDLED = 86
_CONFIG_FIELDS = ("notify", "notify_on", "notify_remind_hours", "environment")
_MAX_DEPTH = 6  # Limits recursion, because settings may refer to themselves.
_NOT_SECRET = {"AUTH_USER_MODEL": False, "PWD": False}


def plan_alarm(
    config: Config, node: Invocation, log: ParentLog, *, topic: str = "node", parent_id: str = ""
) -> AlarmPlan:
    """Collect what the parent needs to send alerts later, while the project is still loaded.

    ``topic`` is "node" for a node that cannot start, or "restart" for a failed hot restart.
    """
    project = (config.namespace, config.environment, settings.SETTINGS_MODULE, database_name())
    identity = repr((*project, log.node_name))
    name = f"distcron-{topic}-{hashlib.sha256(identity.encode()).hexdigest()[:32]}"
    request = {
        **describe_project(config),
        "key": name,
        "topic": topic,
        "parent_id": parent_id,
        "command": node.arguments,
        "log": dataclasses.asdict(log),
        "state_directory": str(config.lock_path),
    }
    return AlarmPlan(
        sender=node._replace(arguments=request["sender"]),
        # The JSON round trip removes the project's own types, which the parent could not unpickle.
        request=json.loads(json.dumps(request)),
        state_file=_open_state(config.lock_path, name),
    )


def describe_project(config: Config) -> dict[str, Any]:
    """Return the part of the sender's request that a deploy can change."""
    own = project_settings()
    return {
        "sender": python_command(__name__, "main"),
        "config": {field: getattr(config, field) for field in _CONFIG_FIELDS},
        "channels": [dataclasses.asdict(channel) for channel in config.notify_channels],
        "settings": {key: own[key] for key in own if "MAIL" in key or key == "LANGUAGE_CODE"},
        "queues": config.queues,
        "secrets": _secrets(config),
    }


def hide_secrets(config: Config, error: str, others: Sequence[str] = ()) -> str:
    """Mask the project's secrets, and ``others``, in the error of a node that has failed."""
    return hide_credentials(mask(error, {"secrets": [*others, *_secrets(config)]}))


def secrets_in(*namespaces: dict[str, Any]) -> list[str]:
    """Return the secrets among these settings and the environment variables."""
    plain = [_plain(each, _MAX_DEPTH + 1) for each in namespaces]
    sources = (*plain, original_environment(), os.environ)
    return [secret for each in sources for secret in find_secrets(each, _NOT_SECRET)]


def main() -> None:
    """Send the alert described by the JSON request on standard input.

    This runs in a new interpreter. It first tries the project's own command, and sends the alert
    itself only if that fails.
    """
    text = sys.stdin.buffer.read()
    request = json.loads(text)
    stderr = b""
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        project = subprocess.run(  # noqa: S603
            request["command"],
            env={**os.environ, lifeline.ALERT_VARIABLE: "1"},
            input=text,
            stderr=subprocess.PIPE,
            pass_fds=[request["state_file"]],
            timeout=_TIMEOUT_SECONDS,
        )
        if project.returncode == _EXIT_HANDLED:
            return
        stderr = project.stderr
    apps = ["django.contrib.contenttypes", "django.contrib.auth", "distcron_app"]
    settings.configure(INSTALLED_APPS=apps, **request["settings"])
    django.setup()
    channels = tuple(Channel(**fields) for fields in request["channels"])
    config = Config(notify_channels=channels, **request["config"])
    _send(request, config, load_error=exception_line(stderr.decode(errors="replace")))


def send_from_project() -> int:
    """Send the alert with the project's current settings, and return the exit code.

    This runs in the ``runscheduler`` process that ``main`` has started.
    """
    request = json.load(sys.stdin.buffer)
    # Ignore any error. Whatever keeps the node from starting, such as the project's database
    # router, must not also stop its alert.
    with contextlib.suppress(Exception), response_deadline():
        limit_connections()
        failure = request["failure"]
        failed_at = datetime.fromisoformat(failure["since"]) if failure else None
        found = node_alerts.find_audiences(request["queues"], failed_at)
        request["audiences"] = found
        if failure and request["parent_id"]:
            _fail_restarts(request)
    _send(request, get_valid_config(), load_error="")
    return _EXIT_HANDLED


def _send(request: dict[str, Any], config: Config, *, load_error: str) -> None:
    log, failure = ParentLog(**request["log"]), request["failure"]
    audiences = [node_alerts.Audience(*each) for each in request["audiences"]]
    alert = node_alerts.NodeAlert(
        key=request["key"],
        node=log.node_name,
        config=config,
        audiences=audiences,
        topic=request["topic"],
    )
    state_file = request["state_file"]
    notified: dict[str, str] = {}
    with contextlib.suppress(ValueError):
        notified = json.loads(os.pread(state_file, os.fstat(state_file).st_size, 0))
    if failure:
        cause = _cause(request, config, load_error)
        results = alert.report_failure(notified, cause=cause, since=failure["since"])
    else:
        results = alert.report_recovery(notified)
    for recipient, error in results:
        _store(request, notified)
        if error:
            log("error", "alert_not_sent", recipient=recipient, cause=error)
    _store(request, notified)


def _cause(request: dict[str, Any], config: Config, load_error: str) -> str:
    failure = request["failure"]
    cause = failure["error"] or load_error or _("exit code %s") % failure["code"]
    return hide_secrets(config, cause, request["secrets"])


def _fail_restarts(request: dict[str, Any]) -> None:
    """Fail the pending restart requests, as when a sleeping node wakes to broken code."""
    parent_id = UUID(request["parent_id"])
    for each in node_controls.pending_restarts(parent_id):
        node_controls.end_restarts(
            parent_id, each.pk, error=_cause(request, get_valid_config(), "")
        )


def _store(request: dict[str, Any], notified: dict[str, str]) -> None:
    data = json.dumps(notified).encode() if notified else b""
    _overwrite(request["state_file"], data)
    # Also write the state to the file's path. A cleanup of temporary files may have removed the
    # file that is open here, and the next runscheduler process finds the state only by that path.
    directory = request["state_directory"]
    with contextlib.suppress(OSError), open(_open_state(directory, request["key"])) as file:
        _overwrite(file.fileno(), data)


def _overwrite(descriptor: int, data: bytes) -> None:
    os.pwrite(descriptor, data, 0)
    os.ftruncate(descriptor, len(data))


def _open_state(directory: str, name: str) -> int:
    """Open the alert state file, or an anonymous file if the directory is unusable.

    The file outlives the command, so that the recovery can be reported after a deploy.
    """
    try:
        lock_directory.prepare_directory(directory)
        descriptor = os.open(os.path.join(directory, name), os.O_RDWR | os.O_CREAT, 0o600)
    except OSError, LockUnavailable:
        with posix.scratch_file(b"") as file:
            descriptor = os.dup(file.fileno())
    os.set_inheritable(descriptor, True)
    return descriptor


def project_settings() -> dict[str, Any]:
    """Return the plain data in the settings that differ from Django's defaults."""
    found = {}
    for name in filter(str.isupper, dir(settings)):
        with contextlib.suppress(AttributeError, ImproperlyConfigured):
            if settings.is_overridden(name):  # type: ignore[misc]
                value = _plain(getattr(settings, name), _MAX_DEPTH)
                if value not in (None, getattr(global_settings, name, None)):
                    found[name] = value
    return found


def _plain(value: Any, depth: int) -> Any:
    """Copy plain data, and replace other objects with None.

    This uses ``type()``, because even ``isinstance()`` would evaluate a lazy object.
    """
    kind = type(value)
    if depth and issubclass(kind, dict):
        return {key: _plain(value[key], depth - 1) for key in value if type(key) is str}
    if depth and issubclass(kind, list | tuple):
        return [_plain(item, depth - 1) for item in value]
    if issubclass(kind, PurePath):
        return str(value)
    return value if issubclass(kind, str | int | float) else None


def _secrets(config: Config) -> list[str]:
    """Return the secret values in the settings, environment and notification channels.

    They are masked by value, because an error may quote one without the name that marks it as
    secret.
    """
    found = set(secrets_in(project_settings()))
    for channel in config.notify_channels:
        found.update(http.url_secrets(channel.webhook), (channel.secret, channel.routing_key))
    return sorted(found - {""})
