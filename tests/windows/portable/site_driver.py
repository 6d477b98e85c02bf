"""Drives a project on SQLite, with this interpreter."""

import contextlib
import os
import signal
import sqlite3
import subprocess
import sys
import time
from textwrap import dedent

import psutil

IS_WINDOWS = sys.platform == "win32"
TIMEOUT = 240
SETTINGS = """
    import os, sys
    INSTALLED_APPS += ["distcron_app", "shop"]
    DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 10}
    DISTCRON = {
        "LOCK_DIRECTORY": str(BASE_DIR / "locks"),
        "MANAGEMENT_COMMANDS": ["check"],
        "SHELL_COMMANDS": [sys.executable, str(BASE_DIR / "my tool.BAT"), "/opt/missing"],
        "SHELL_DIRECTORIES": [str(BASE_DIR / "shop")],
        "SHELL_ENVIRONMENT": ["GREETING"],
        "DRAIN_SECONDS": 200,
    }
    if os.name != "nt":
        DISTCRON["WORKER_START_METHOD"] = "fresh"
"""
_PRESS_CTRL_C = """
import sys, win32api, win32console
win32console.FreeConsole()
win32console.AttachConsole(int(sys.argv[1]))
win32api.SetConsoleCtrlHandler(None, True)
win32console.GenerateConsoleCtrlEvent(win32console.CTRL_C_EVENT, 0)
"""
# Wine 8 cannot send this event. For each process of the console, Windows starts such a thread.
_PRESS_CTRL_BREAK = """
import ctypes, os, sys, win32api, win32con, win32console, win32process
win32console.FreeConsole()
win32console.AttachConsole(int(sys.argv[1]))
routine = ctypes.cast(ctypes.windll.kernelbase.CtrlRoutine, ctypes.c_void_p).value
event, threads = win32con.CTRL_BREAK_EVENT, []
for pid in set(win32console.GetConsoleProcessList()) - {os.getpid()}:
    process = win32api.OpenProcess(win32con.PROCESS_ALL_ACCESS, False, pid)
    start = process, None, 0, routine, event, win32con.CREATE_SUSPENDED
    threads.append(win32process.CreateRemoteThread(*start)[0])
for thread in threads:
    win32process.ResumeThread(thread)
"""
_ENVIRONMENT = {
    name: value for name, value in os.environ.items() if not name.startswith(("DJANGO", "PYTHON"))
} | {"PATH": os.path.dirname(sys.executable) + os.pathsep + os.environ["PATH"]}

if IS_WINDOWS:
    import win32api

    win32api.SetConsoleCtrlHandler(None, False)  # children would inherit an ignored Ctrl-C


class Process(subprocess.Popen):
    """A command in a separate console or session."""

    def __init__(self, arguments, log):
        self.log = log
        with log.open("ab") as file:
            super().__init__(
                [sys.executable, *arguments],
                cwd=log.parent,
                env=_ENVIRONMENT,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=not IS_WINDOWS,
                creationflags=subprocess.CREATE_NO_WINDOW if IS_WINDOWS else 0,
            )

    @property
    def output(self):
        return self.log.read_text(encoding="utf-8", errors="replace")

    def press_ctrl_c(self):
        if IS_WINDOWS:
            subprocess.run([sys.executable, "-c", _PRESS_CTRL_C, str(self.pid)], check=True)
        else:
            os.killpg(self.pid, signal.SIGINT)

    def press_ctrl_break(self):
        subprocess.run([sys.executable, "-c", _PRESS_CTRL_BREAK, str(self.pid)], check=True)

    def stop(self):
        self.press_ctrl_c()
        return self.wait(TIMEOUT)


class Site(contextlib.AbstractContextManager):
    def __init__(self, path):
        self.path = path
        self.processes = []

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()

    def append(self, name, text=""):
        with open(self.path / name, "a", encoding="utf-8") as file:
            file.write(dedent(text))

    def spawn(self, *arguments):
        self.processes.append(Process(arguments, self.path / f"{os.urandom(4).hex()}.log"))
        return self.processes[-1]

    def python(self, *arguments, code=0):
        process = self.spawn(*arguments)
        assert process.wait(TIMEOUT) == code, process.output
        return process.output.strip()

    def manage(self, *arguments, **options):
        return self.python("manage.py", *arguments, **options)

    def shell(self, code):
        return self.manage("shell", "--no-imports", "-c", dedent(code))

    def start_node(self, *arguments):
        return self.spawn("manage.py", "runscheduler", *arguments)

    def queue(self, **schedules):
        """Create schedules from their fields, each with one manual run."""
        self.shell(f"""
            from distcron_app import schedules
            from distcron_app.models import Schedule
            for key, fields in {schedules!r}.items():
                fields.setdefault("job", f"shop.{{key}}")
                Schedule.objects.create(key=key, name=key, cron="0 0 29 2 *", **fields)
                schedules.run_now(key)
        """)

    def query(self, sql, *params):
        with contextlib.closing(sqlite3.connect(self.path / "db.sqlite3", timeout=30)) as database:
            database.row_factory = sqlite3.Row
            return [dict(row) for row in database.execute(sql, params)]

    def finished(self, key):
        """Wait for the first run of a schedule to finish, and return it."""
        sql = """
            SELECT r.*, o.output, o.traceback FROM distcron_run r
            JOIN distcron_schedule s ON s.id = r.schedule_id
            LEFT JOIN distcron_runoutput o ON o.run_id = r.id
            WHERE s.key = ? AND r.state IN ('succeeded', 'failed', 'cancelled', 'lost')
        """
        return self.wait_for(lambda: self.query(sql, key))[0]

    def processes_of(self, key):
        """Wait for a job to name its processes; return a function that lists the live ones."""
        file = self.path / f"{key}.pids"
        self.wait_for(file.exists)
        started = [line.split() for line in file.read_text().splitlines()]
        return lambda: [pid for pid, at in started if _is_alive(int(pid), float(at))]

    def wait_for(self, condition):
        deadline = time.monotonic() + TIMEOUT
        while not (value := condition()):
            assert time.monotonic() < deadline, "\n".join(each.output for each in self.processes)
            time.sleep(0.25)
        return value


def _is_alive(pid, created_at):
    # Windows reuses a pid within seconds.
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(pid)
        return abs(process.create_time() - created_at) < 1 and process.status() != "zombie"
    return False
