"""Check that a node has enough time to drain, from its process manager and for its jobs.

Supervisor and systemd kill a process that does not exit in time. Their configuration is checked if
this user can read it. The Kubernetes grace period is not visible from inside a pod.
"""

import configparser
import dataclasses
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.conf.defaults import CANCEL_GRACE_SECONDS
from distcron_app.jobs import registry
from distcron_app.models import Node, Schedule
from distcron_app.parsing.durations import parse_duration
from distcron_app.queries.cluster.versions import shorten_names
from distcron_app.queries.findings import PROBLEM, WARNING, Finding
from distcron_app.queries.history.durations import with_longest_recent
from distcron_app.text.formatting import format_duration

_COMMAND = "runscheduler"
_SUPERVISOR_PATHS = (
    *("/etc/supervisord.conf", "/etc/supervisor*/*.conf", "/etc/supervisor*/*.ini"),
    *("/etc/supervisor*/conf.d/*.conf", "/etc/supervisor*/conf.d/*.ini"),
)
_SYSTEMD_PATHS = (
    *("/etc/systemd/system/*.service", "/run/systemd/system/*.service"),
    *("/lib/systemd/system/*.service", "/usr/local/lib/systemd/system/*.service"),
)
_SUPERVISOR_DEFAULT_SECONDS = 10.0
_SYSTEMD_DEFAULT_SECONDS = 90.0
_DRAIN_FLAG = re.compile(r"""--drain-seconds[= ]\s*("[^"]*"|'[^']*'|[\w.,:]+)""")
_WITH_FLAG = re.compile(rf"{_COMMAND}\b.*\s--w(?:i|it|ith)?[=\s]", re.DOTALL)
# The graceful shutdown flags of gunicorn and uvicorn, and gunicorn's default timeout.
_GRACEFUL_FLAG = re.compile(r"--(?:graceful-timeout|timeout-graceful-shutdown)[=\s]+(\d+)")
_SERVER_DEFAULT_SECONDS = 30.0
# The signals that start a drain. Supervisor and systemd both send TERM by default.
_DRAINING_SIGNALS = ("TERM", "INT")
_SPAN = re.compile(r"([\d.]+)\s*([a-zA-Z]*)")
_UNITS = {
    **dict.fromkeys(("", "s", "sec", "second", "seconds"), 1.0),
    **dict.fromkeys(("us", "usec"), 0.000001),
    **dict.fromkeys(("ms", "msec"), 0.001),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86_400.0),
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """A Supervisor program or systemd unit that runs a node.

    ``stop_seconds`` is its stop timeout: infinite if disabled, None if it cannot be parsed.
    ``drain_seconds`` is the value of ``--drain-seconds``, if any. ``server_seconds`` is the time
    that the server of ``--with`` needs after the drain.
    """

    name: str
    setting: str
    stop_seconds: float | None
    stop_signal: str = "TERM"
    drain_seconds: float | None = None
    server_seconds: float = 0.0


def check_shutdown(config: Config, supervisor_conf: str = "") -> list[Finding]:
    """Check the node services in the standard locations and in ``supervisor_conf``.

    ``supervisor_conf`` is a file or directory. Raise OSError if it cannot be read.
    """
    findings = [
        evaluate_service(service, config.drain_seconds)
        for service in (
            *_find_supervisor_services(_explicit_files(supervisor_conf)),
            *_find_systemd_services(),
        )
    ]
    if supervisor_conf and not findings:
        text = _("%s: no program runs runscheduler") % supervisor_conf
        findings = [
            Finding.warning(
                "stopping.wait",
                text,
                consequence=_("Cannot verify that jobs have time to finish on shutdown."),
                fix=_("Pass the file with the [program:…] section to --supervisor-conf."),
            )
        ]
    return findings


def evaluate_service(service: Service, drain_seconds: float | None) -> Finding:
    """Evaluate whether the stop timeout exceeds the drain period, given DRAIN_SECONDS if set."""
    flag = service.drain_seconds
    config = Config(drain_seconds=drain_seconds if flag is None else flag)
    drain = config.long_drain_seconds
    needed = drain + CANCEL_GRACE_SECONDS
    advised = max(needed, drain + service.server_seconds)
    if service.stop_signal not in _DRAINING_SIGNALS:
        return _wrong_signal(service)
    if service.stop_seconds is None:
        return Finding.warning(
            "stopping.wait",
            _("%s is not a valid number of seconds") % service.setting,
            subject=service.name,
            consequence=_("Cannot verify that jobs have time to finish on shutdown."),
            fix=_("Make sure that it is more than %g s.") % advised,
        )
    params = {"setting": service.setting, "wait": service.stop_seconds, "drain": drain}
    text = _("%(setting)s is %(wait)g s, a node drains for up to %(drain)g s") % params
    fix = _("Set %(setting)s to more than %(needed)g, or lower DRAIN_SECONDS.") % {
        "setting": service.setting,
        "needed": advised,
    }
    if needed < service.stop_seconds < advised:
        # This is only advice, because the server's shutdown time is an estimate.
        return Finding.advice(
            "stopping.wait",
            text,
            subject=service.name,
            consequence=_("The server stops after the drain, so its requests can be cut off."),
            fix=fix,
        )
    if service.stop_seconds > needed:
        return Finding.ok("stopping.wait", text, subject=service.name)
    # With the default drain period, only the jobs that outlast the stop timeout are at risk.
    is_enough_for_most = service.stop_seconds > config.short_drain_seconds + CANCEL_GRACE_SECONDS
    return Finding(
        code="stopping.wait",
        level=WARNING if is_enough_for_most else PROBLEM,
        subject=service.name,
        text=text,
        consequence=_(
            "Running jobs can be killed and marked as lost on every shutdown or deployment."
        ),
        fix=fix,
        is_advice=is_enough_for_most,
    )


def server_stop_seconds(command: str) -> float:
    """Estimate how long the server in a command may take to finish its requests."""
    match = _GRACEFUL_FLAG.search(command)
    return float(match[1]) if match else _SERVER_DEFAULT_SECONDS


def supervisor_services(text: str) -> list[Service]:
    """Return the programs in a Supervisor configuration that run a node.

    Raise configparser.Error if it cannot be parsed.
    """
    parser = configparser.ConfigParser(
        strict=False, interpolation=None, inline_comment_prefixes=(";", "#")
    )
    parser.read_string(text)
    return [
        Service(
            name=name.partition(":")[2],
            setting="stopwaitsecs",
            stop_seconds=_parse_seconds(section.get("stopwaitsecs"), _SUPERVISOR_DEFAULT_SECONDS),
            stop_signal=section.get("stopsignal", "TERM").upper().removeprefix("SIG"),
            drain_seconds=_drain_flag(section.get("command", "")),
            server_seconds=_server_seconds(section.get("command", "")),
        )
        for name, section in parser.items()
        if name.startswith("program:") and _COMMAND in section.get("command", "")
    ]


def systemd_service(name: str, texts: Iterable[str]) -> Service | None:
    """Parse a unit file followed by its drop-ins. Return None if it does not run a node."""
    values: dict[str, str] = {}
    for text in texts:
        values |= dict(_assignments(text))
    command = values.get("ExecStart", "")
    if _COMMAND not in command:
        return None
    timeout = values.get("TimeoutStopSec", values.get("TimeoutSec"))
    return Service(
        name=name,
        setting="TimeoutStopSec",
        stop_seconds=_SYSTEMD_DEFAULT_SECONDS if timeout is None else _parse_time_span(timeout),
        stop_signal=values.get("KillSignal", "TERM").upper().removeprefix("SIG"),
        drain_seconds=_drain_flag(command),
        server_seconds=_server_seconds(command),
    )


def _explicit_files(path: str) -> list[Path]:
    if not path:
        return []
    explicit = Path(path)
    if explicit.is_dir():
        return sorted([*explicit.rglob("*.conf"), *explicit.rglob("*.ini")])
    # Raise OSError if the file is unreadable. Only files in the default locations may be skipped.
    explicit.read_bytes()
    return [explicit]


def _find_supervisor_services(explicit: Iterable[Path]) -> Iterator[Service]:
    for path in dict.fromkeys([*explicit, *_files(_SUPERVISOR_PATHS)]):
        try:
            yield from supervisor_services(_read_text(path))
        except configparser.Error:
            continue  # Supervisor would reject this file too.


def _find_systemd_services() -> Iterator[Service]:
    # If several directories have a unit of the same name, the first wins, as it does for systemd.
    units = {path.name: path for path in reversed(_files(_SYSTEMD_PATHS))}
    for name, path in units.items():
        drop_ins = sorted(
            drop_in
            for folder in ("/lib/systemd/system", "/run/systemd/system", "/etc/systemd/system")
            for drop_in in Path(folder).glob(f"{name}.d/*.conf")
        )
        service = systemd_service(name, [_read_text(file) for file in (path, *drop_ins)])
        if service is not None:
            yield service


def _files(patterns: Iterable[str]) -> list[Path]:
    return [
        path for pattern in patterns for path in sorted(Path("/").glob(pattern.removeprefix("/")))
    ]


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def _assignments(text: str) -> Iterator[tuple[str, str]]:
    joined = re.sub(r"\\\n\s*", " ", text)
    for line in joined.splitlines():
        key, separator, value = line.strip().partition("=")
        if separator and not key.startswith(("#", ";")):
            yield key.strip(), value.strip()


def _parse_seconds(text: str | None, default: float) -> float | None:
    if text is None:
        return default
    try:
        return float(text)
    except ValueError:
        return None


def _parse_time_span(text: str) -> float | None:
    """Convert a systemd time span such as "1min 30s" to seconds; infinite if disabled."""
    if text in ("infinity", "0"):
        return float("inf")
    parts = _SPAN.findall(text)
    if not parts or _SPAN.sub("", text).strip() or any(unit not in _UNITS for _n, unit in parts):
        return None
    return sum(float(number) * _UNITS[unit] for number, unit in parts)


def _drain_flag(command: str) -> float | None:
    match = _DRAIN_FLAG.search(command)
    text = match[1].strip("\"'") if match else ""
    try:
        return parse_duration(text, point_is_decimal=True).total_seconds()
    except ValueError:
        return None


def _server_seconds(command: str) -> float:
    return server_stop_seconds(command) if _WITH_FLAG.search(command) else 0.0


def _wrong_signal(service: Service) -> Finding:
    return Finding.problem(
        "stopping.signal",
        _("the stop signal is %s") % service.stop_signal,
        subject=service.name,
        consequence=_("The node does not drain, so its jobs are killed and marked as lost."),
        fix=_("Use TERM: set stopsignal in Supervisor or KillSignal in systemd."),
    )


def check_long_jobs(config: Config, alive: Sequence[Node]) -> list[Finding]:
    """Warn about jobs whose recent runs took longer than a node's drain period.

    Nodes with ``--hot-restart`` are left out.
    """
    periods = {
        node: node.drain_seconds
        for node in alive
        if node.is_here and node.takes_runs and not node.parent_id
        if node.drain_seconds is not None
    }
    # Skip the check if cron or a platform starts the nodes periodically, because a deploy does not
    # restart those.
    if not periods or config.trigger_interval_seconds:
        return []
    tasks = [job.name for job in registry.all_jobs() if job.django_task]
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    on_nodes = active.exclude(queue__in=config.celery_queues).exclude(job__in=tasks)
    rows = with_longest_recent(on_nodes).values_list("longest", "key", "job", "queue")
    jobs: list[str] = []
    labels: set[str] = set()
    for seconds, key, job, queue in sorted(rows, reverse=True):
        if short := [n for n in periods if periods[n] < seconds and n.may_run(job, queue)]:
            jobs.append(f"{key} ({format_duration(seconds)})")
            labels.update(f"{node.name} ({format_duration(periods[node])})" for node in short)
    params = {"jobs": shorten_names(jobs), "nodes": shorten_names(sorted(labels))}
    finding = Finding.advice(
        "stopping.long_jobs",
        _("recent runs of %(jobs)s took longer than the drain period of %(nodes)s") % params,
        consequence=_("A deploy can stop these jobs before they have finished."),
        fix=_(
            "Start the nodes with --hot-restart and deploy with schedulerctl restart, or increase "
            "the drain period (DRAIN_SECONDS) and the service's stop timeout."
        ),
    )
    return [finding] if jobs else []


def check_killed_drains() -> list[Finding]:
    """Warn about nodes that were killed while draining. Their rows are kept for a day."""
    killed = Node.objects.killed_while_draining().here().order_by("name")
    names = list(killed.values_list("name", flat=True).distinct())
    finding = Finding.advice(
        "stopping.killed",
        _("killed while draining"),
        subject=shorten_names(names),
        consequence=_("Its running jobs were interrupted."),
        fix=_("Increase the stop timeout of the container or service, or lower --drain-seconds."),
    )
    return [finding] if names else []
