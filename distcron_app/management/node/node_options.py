"""The options of ``runscheduler``, as one frozen value."""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.management.parent.lifeline import Role
from distcron_app.platforms import IS_POSIX

_RELOAD_DRAIN_SECONDS = 2.0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """The flags of ``runscheduler``, under their names in the parser.

    ``role`` says why a parent has started this process, if one has.
    """

    role: Role = dataclasses.field(default_factory=Role)
    from_command_line: bool = False
    owns_process: bool = False

    fresh: bool = False
    sleep: bool = False
    # Why the node cannot sleep despite --sleep. execute() then sets this and clears ``sleep``.
    stays_awake: str = ""
    hot_restart: bool = False
    reload: bool = False
    once: bool = False
    servers: Sequence[str] = ()
    time_limit: float | None = None
    processes: int | None = None
    task_processes: int | None = None
    threads: int | None = None
    queues: tuple[str, ...] | None = None
    name: str | None = None
    drain_seconds: float | None = None
    log: str = "text"
    verbosity: int = 1
    force_color: bool = False
    no_color: bool = False

    @classmethod
    def read(cls, parsed: Mapping[str, Any], **process: Any) -> NodeOptions:
        names = [field.name for field in dataclasses.fields(cls)]
        given = {name: parsed[name] for name in names if parsed.get(name) is not None}
        return cls(**(given | process))

    @property
    def conflict(self) -> str:
        """Return why these flags cannot be combined, or ""."""
        if self.once and self.servers:
            return _("--once and --with cannot be used together.")
        if self.once and self.reload:
            return _("--once and --reload cannot be used together.")
        if self.once and self.sleep:
            return _("--once and --sleep cannot be used together.")
        if self.time_limit and not self.once:
            return _("--time-limit requires --once.")
        return self._hot_restart_conflict if self.hot_restart else ""

    @property
    def _hot_restart_conflict(self) -> str:
        if self.once or self.reload:
            message = _("%s loads new code by itself, and cannot be used with --hot-restart.")
            return message % ("--once" if self.once else "--reload")
        if not IS_POSIX:
            return _("--hot-restart is not available on Windows.")
        return "" if self.owns_process else _("--hot-restart only works from the command line.")

    @property
    def why_awake(self) -> str:
        """Return why the node cannot sleep despite ``--sleep``, or ""."""
        if not self.sleep:
            return self.stays_awake
        if not IS_POSIX:
            return "windows"
        if self.reload:
            return "reload"
        return "" if self.owns_process else "script"

    @property
    def sleeps(self) -> bool:
        return self.sleep and not self.why_awake

    @property
    def is_service(self) -> bool:
        """Return whether ``--with``, ``--sleep`` or ``--hot-restart`` is in effect.

        The node then has a parent process that does more than reload it.
        """
        return bool(self.servers) or self.sleeps or self.hot_restart

    @property
    def is_parent(self) -> bool:
        """Return whether this process is the parent, whose child repeats the command as a node."""
        return (self.reload or self.is_service) and self.role.link is None

    @property
    def is_quiet(self) -> bool:
        """Return whether to log only problems, which ``--once`` does at verbosity 0.

        Other nodes log their usual events at every verbosity.
        """
        return self.once and self.verbosity == 0

    @property
    def is_repeated(self) -> bool:
        """Return True for a node that starts often: a woken one, or ``--once`` at verbosity 0.

        Such a node leaves out the banner and the warnings that every start would repeat.
        """
        return self.is_quiet or bool(self.role.sleeper_id)

    def override(self, config: Config) -> Config:
        """Return the settings with the flags applied."""
        overrides: dict[str, Any] = {
            "processes": self.processes,
            "task_processes": self.task_processes,
            "threads": self.threads,
            "node_name": self.name,
            "drain_seconds": self.drain_seconds,
            "queues": self.queues,
            "worker_start_method": "fresh" if self.fresh or self.sleep or not IS_POSIX else None,
        }
        if self.reload and self.drain_seconds is None:
            overrides["drain_seconds"] = _RELOAD_DRAIN_SECONDS
        return dataclasses.replace(
            config, **{key: value for key, value in overrides.items() if value is not None}
        )
