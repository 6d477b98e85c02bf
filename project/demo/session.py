"""Start the demo's servers and nodes, and run the commentary or the load test."""

import argparse
import contextlib
import os
import secrets
import shlex
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import django

from distcron_app.platforms.stop_signals import StopCounter
from project.demo.lock_backends import NoServer, choose_locks, free_port
from project.demo.postgres import NoDatabase, find_programs, start_postgres
from project.demo.processes import START_SECONDS, Processes, install_stop_signals, wait_until
from project.demo.site import NoSite, start_site

ROOT = Path(__file__).resolve().parent.parent.parent
NODES = 3
LOAD_NODES = 10
LOAD_SECONDS = 30.0
CATCH_UP_SECONDS = 30.0
_WORDS = [
    "angin",
    "api",
    "awan",
    "batu",
    "bintang",
    "bukit",
    "bulan",
    "bunga",
    "daun",
    "embun",
    "garam",
    "gula",
    "hujan",
    "jeruk",
    "kayu",
    "kelapa",
    "kopi",
    "laut",
    "madu",
    "mangga",
    "matahari",
    "ombak",
    "padi",
    "pasir",
    "perahu",
    "rotan",
    "sungai",
    "teh",
]


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--locks", default="auto")
    parser.add_argument("--seconds", type=float)
    parser.add_argument("--no-history", action="store_true")
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--load", action="store_true")
    options = parser.parse_args()
    sys.stdout.reconfigure(errors="replace")  # type: ignore[union-attr]
    install_stop_signals(StopCounter().add_signal)
    processes = Processes(Path(os.environ["DISTCRON_DATA_DIR"]))
    processes.own_folder()
    code = 130
    try:
        code = Session(processes, options).run()
    except (NoDatabase, NoServer, NoSite) as error:
        _print(f"failed\n{error}\n")
        code = 1
    except KeyboardInterrupt:
        _print("\nstopping …\n")
    finally:
        _stop(processes)
    raise SystemExit(code)


def _stop(processes: Processes) -> None:
    try:
        processes.stop_all()
    except KeyboardInterrupt:
        # A second Ctrl-C kills the remaining processes.
        for name in processes.running():
            processes.kill(name)
    processes.leave_folder()
    with contextlib.suppress(OSError):
        _print("everything is stopped\n")


class Session:
    def __init__(self, processes: Processes, options: argparse.Namespace) -> None:
        self._processes = processes
        self._options = options
        self._folder = Path(os.environ["DISTCRON_DATA_DIR"])
        self._web_port = free_port()
        self._members: tuple[str, ...] = ()

    def run(self) -> int:
        """Run until the time limit or a signal, and return the exit code."""
        self._start_storage()
        self._start_web()
        self._start_nodes(LOAD_NODES if self._options.load else NODES)
        ctl = _write_ctl(self._folder)
        seconds = self._options.seconds
        if self._options.load:
            from project.demo.load import Load

            return Load(write=_print, seconds=seconds or LOAD_SECONDS).run()
        _print(
            f"      In a second terminal: {ctl} list · {ctl} run greeting --wait · {ctl} --help\n"
        )
        _print("      Or: make demo-add (add a schedule) · make demo-kill N=1 (kill a node)\n")
        _print(f"      As after a deploy: {ctl} restart (replace the nodes while jobs finish)\n")
        from project.demo.commentary import Commentary

        return Commentary(
            write=_print,
            kill=self._processes.kill,
            restart=self._restart_node,
            ended=self._ended,
            seconds=seconds,
            members=self._members,
        ).run()

    def _start_storage(self) -> None:
        _print("[3/6] database … ")
        # Start both servers before Django reads their URLs from the settings.
        if os.environ.get("DEMO_DB") == "postgres" and not os.environ.get("DATABASE_URL"):
            url = start_postgres(self._processes, self._folder / "postgres")
            os.environ["DATABASE_URL"] = url
        locks = choose_locks(self._processes, self._options.locks)
        os.environ["REDIS_URL"] = locks.url
        os.environ["REDIS_QUORUM_URLS"] = ",".join(locks.member_urls)
        self._members = locks.members
        django.setup()
        from django.core.management import call_command

        from distcron_app.database.instants import database_now
        from project.demo.history import DAYS, create_sample_history
        from project.demo.receipts import place_orders
        from project.demo.schedules import seed

        call_command("migrate", verbosity=0, interactive=False)
        count = seed("quorum" if locks.members else "standard")
        _print(f"{_describe_database()} migrated, {count} demo schedules")
        has_history = not (self._options.no_history or self._options.load)
        if has_history and create_sample_history(database_now()):
            _print(f", {DAYS} days of sample history (disable with --no-history)")
        if not self._options.load:
            place_orders()
            _print(", sample tasks enqueued")
        _print(f"\n[4/6] redis … {locks.description}\n")

    def _start_web(self) -> None:
        from django.conf import settings

        _print("[5/6] web … ")
        password = _create_user()
        address = f"127.0.0.1:{self._web_port}"
        command = [sys.executable, "-m", "gunicorn", "-c", "project/gunicorn.conf.py"]
        is_behind_tls = "1" if self._options.tls else ""
        environment = {
            "WEB_BIND": address,
            "WEB_WORKERS": "1",
            "DJANGO_BEHIND_TLS": is_behind_tls,
        }
        self._processes.start("web", [*command, "project.wsgi"], environment)
        self._wait("web", lambda: _is_ready(f"http://{address}/live"))
        site, verified = f"http://{address}", ""
        if self._options.tls:
            from django.core.management import call_command

            call_command("collectstatic", verbosity=0, interactive=False)
            site, verified = start_site(self._processes, self._folder, self._web_port)
        _print(
            f"{site}{_home()}   user demo · password (generated) {password}   "
            f"(zone {settings.TIME_ZONE})\n"
        )
        if verified:
            _print(f"      nginx: {verified} ✔   (self-signed: expect a browser warning)\n")

    def _start_nodes(self, count: int) -> None:
        from distcron_app.models import Node

        _print(f"[6/6] {count} scheduler nodes … ")
        names = [f"node-{number}" for number in range(1, count + 1)]
        earlier = list(Node.objects.values_list("pk", flat=True))
        for name in names:
            self._start_node(name)
        self._wait("node-1", lambda: Node.objects.alive().exclude(pk__in=earlier).count() >= count)
        _print(f"started: {' '.join(names)}   (logs: {self._processes.log('node-N')})\n")
        wait_until(_has_caught_up, CATCH_UP_SECONDS)

    def _start_node(self, name: str) -> int:
        command = [sys.executable, "manage.py", "runscheduler", "--hot-restart", "--name", name]
        return self._processes.start(name, command)

    def _restart_node(self, name: str) -> int:
        if name in self._processes.running():
            self._processes.kill(name)  # Reaps the process.
        return self._start_node(name)

    def _wait(self, name: str, condition: Callable[[], bool]) -> None:
        wait_until(
            lambda: condition() or self._processes.exit_code(name) is not None, START_SECONDS
        )
        if not condition():
            lines = self._processes.log(name).read_text(errors="replace").splitlines()[-10:]
            _print("failed\n  " + "\n  ".join(lines) + "\n")
            raise SystemExit(1)

    def _ended(self) -> dict[str, int]:
        """Return the exit codes of processes that exited unexpectedly."""
        codes = {name: self._processes.exit_code(name) for name in self._processes.running()}
        return {name: code for name, code in codes.items() if code is not None}


def _write_ctl(folder: Path) -> str:
    """Write a ``schedulerctl`` wrapper for this demo and return its relative path."""
    names = ["DISTCRON_DATA_DIR", "DJANGO_SETTINGS_MODULE", "DATABASE_URL"]
    names += ["REDIS_URL", "REDIS_QUORUM_URLS"]
    given = [f"{name}={os.environ.get(name, '')}" for name in names]
    command = ["env", *given, sys.executable, str(ROOT / "manage.py"), "schedulerctl"]
    path = folder / "ctl"
    path.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    path.chmod(0o700)
    return os.path.relpath(path)


def _has_caught_up() -> bool:
    """Return whether the heartbeat has caught up; a late run would cause an overlap."""
    from distcron_app.database.instants import database_now
    from distcron_app.models import Run, Schedule
    from project.demo.schedules import HEARTBEAT

    heartbeat = Schedule.objects.get(key=HEARTBEAT)
    is_late = heartbeat.next_run_at is not None and heartbeat.next_run_at <= database_now()
    return not is_late and not Run.objects.open().filter(schedule=heartbeat.pk).exists()


def _describe_database() -> str:
    from django.db import connection

    if connection.vendor == "sqlite":
        name = Path(str(connection.settings_dict["NAME"]))
        shown = name.relative_to(ROOT) if name.is_relative_to(ROOT) else name
        other = "DATABASE_URL=… selects another database"
        if find_programs():
            other = "PostgreSQL found: DEMO_DB=postgres uses it"
        return f"SQLite {shown} ({other}) …"
    parts = urlsplit(os.environ.get("DATABASE_URL", ""))
    where = f"{parts.hostname}:{parts.port or ''}{parts.path}"
    return f"{connection.display_name} at {where} (the demo adds schedules and a user) …"


def _create_user() -> str:
    from django.contrib.auth import get_user_model

    password = "-".join(secrets.choice(_WORDS) for _ in range(3)) + f"-{secrets.randbelow(90) + 10}"
    user, _ = get_user_model().objects.get_or_create(
        username="demo", defaults={"is_staff": True, "is_superuser": True}
    )
    user.set_password(password)
    user.save()
    return password


def _home() -> str:
    from django.urls import NoReverseMatch, reverse

    try:
        return reverse("distcron:overview")
    except NoReverseMatch:
        return reverse("admin:index")


def _is_ready(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5) as reply:  # noqa: S310 - our own loopback URL
            return bool(reply.status == 200)
    except urllib.error.URLError, OSError:
        return False


def _print(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


if __name__ == "__main__":
    main()
