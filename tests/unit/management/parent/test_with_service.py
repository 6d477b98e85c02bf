"""What ``runscheduler --with`` needs from a process manager, and what it tells one."""

import io
import os
import socket

import pytest
from django.core.management import call_command

from distcron_app.checks.doctor.shutdown import (
    evaluate_service,
    supervisor_services,
    systemd_service,
)
from distcron_app.management.commands import runscheduler
from distcron_app.management.parent.service import ServiceRelay
from distcron_app.queries.findings import OK, PROBLEM, WARNING
from distcron_app.scheduler.liveness.systemd import NOTIFY_VARIABLE, notify
from tests.clock import ManualClock


@pytest.mark.parametrize(
    ("command", "seconds", "level", "advised"),
    [
        ("runscheduler --with 'gunicorn x'", 10, PROBLEM, "55"),
        ("runscheduler --with 'gunicorn x'", 45, WARNING, "55"),
        ("runscheduler --with 'gunicorn x'", 60, OK, ""),
        ("runscheduler --sleep --with='gunicorn --graceful-timeout 90 x'", 60, WARNING, "115"),
        ("runscheduler --with 'uvicorn --timeout-graceful-shutdown=5 x'", 35, OK, ""),
        ("uv run --with redis manage.py runscheduler", 30, OK, ""),
    ],
)
def test_the_stop_timeout_includes_the_time_of_the_server(command, seconds, level, advised):
    (program,) = supervisor_services(f"[program:web]\ncommand={command}\nstopwaitsecs={seconds}")
    unit = systemd_service("web", [f"ExecStart={command}\nTimeoutStopSec={seconds}"])
    for service in (program, unit):
        finding = evaluate_service(service, 25.0)
        assert (finding.level, finding.is_advice) == (level, level == WARNING)
        assert advised in finding.fix


def test_readiness_is_relayed_without_the_barrier_of_systemd_notify():
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(30)
        manager.bind("")
        address = "@" + manager.getsockname()[1:].decode()
        relay = ServiceRelay({NOTIFY_VARIABLE: address}, ManualClock())
        with relay._socket:
            for line in ("READY=1", "BARRIER=1"):
                notify(relay.variables[NOTIFY_VARIABLE], line)
            relay.poll(os.getsid(0), is_stopping=False)
        assert manager.recv(4096).split() == [b"READY=1", b"WATCHDOG=1"]


def test_a_subclass_sees_the_effective_options_of_sleep():
    class Command(runscheduler.Command):
        def handle(self, *args, **options):
            return "{fresh} {sleep} {stays_awake}".format(**options)

    assert call_command(Command(), sleep=True, stdout=io.StringIO()) == "True False script"
