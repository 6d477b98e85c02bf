"""Makes Linux look like macOS to the modules of distcron_app.

Put this directory on PYTHONPATH. The app then imports views of the standard library without the
names that the platform lacks, and cannot read /proc or call prctl(). Django and other libraries
still see Linux, so this finds unportable calls in the app and nothing else.
"""

import builtins
import re
import sys

PLATFORM = "darwin"

# Regular expressions for missing attributes, by module.
LINUX_ONLY = {
    "os": r"eventfd\w*|EFD_\w+|pidfd_open|P_PIDFD|pipe2|memfd_create|sched_[gs]etaffinity|"
    r"[gs]etres[ug]id|fdatasync|posix_f\w+|splice|O_(TMPFILE|PATH|DIRECT)|getrandom|timerfd\w+",
    "time": r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
    "select": r"epoll|EPOLL\w+",
    "selectors": r"EpollSelector",
    "signal": r"sigtimedwait|sigwaitinfo|pidfd_send_signal|SIG(RTM..|PWR|CLD|POLL)",
    "socket": r"TCP_(KEEPIDLE|USER_TIMEOUT|INFO)|SOCK_(CLOEXEC|NONBLOCK)|MSG_CMSG_CLOEXEC",
    "resource": r"prlimit|RUSAGE_THREAD",
    "fcntl": r"F_[GS]ETPIPE_SZ",
}


def view_of(module):
    is_missing = re.compile(LINUX_ONLY.get(module.__name__, "")).fullmatch

    class View:
        def __getattr__(self, name):
            if is_missing(name):
                raise AttributeError(f"{module.__name__}.{name} does not exist on {PLATFORM}")
            return PLATFORM if module is sys and name == "platform" else getattr(module, name)

        def __setattr__(self, name, value):
            setattr(module, name, value)

    return View()


def is_app(namespace):
    return (namespace.get("__package__") or "").startswith("distcron_app")


def simulated_import(name, globals=None, locals=None, fromlist=(), level=0):
    module = real_import(name, globals, locals, fromlist, level)
    if not is_app(globals or {}):
        return module
    return view_of(module) if name in LINUX_ONLY or name == "sys" else module


def called_by_app():
    frame = sys._getframe(2)
    while frame.f_globals.get("__name__", "").startswith(("pathlib", "ctypes")):
        frame = frame.f_back
    return is_app(frame.f_globals)


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith("/proc") and called_by_app():
            raise FileNotFoundError(2, "No such file or directory", arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] == "prctl" and called_by_app():
        raise AttributeError("prctl: symbol not found")


real_import, builtins.__import__ = builtins.__import__, simulated_import
sys.addaudithook(audit)
