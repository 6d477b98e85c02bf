"""Find out how the project's libraries behave in a fork, in a child that is thrown away (Linux)."""

import ctypes
import os
import platform
import signal
import struct
import sys
import threading
from collections.abc import Callable

from distcron_app.clock import Clock
from distcron_app.workers import processes

# A trial is killed after this time, because it may wait for a lock that a library held at the fork
# and that nothing releases in the child.
_TRIAL_SECONDS = 5.0
# The exit code of a passed trial. It is not 0, because the code on trial might exit with 0 itself.
_PASSED = 77
# The system calls that a trial may make: close, lseek, mmap, munmap, brk, mremap, madvise, futex,
# clock_gettime and exit_group. They suffice to free memory and to close a file that has no buffered
# data.
_LOCAL_CALLS = {
    "x86_64": (3, 8, 9, 11, 12, 25, 28, 202, 228, 231),
    "aarch64": (57, 62, 222, 215, 214, 216, 233, 98, 113, 94),
}
# From prctl(2) and seccomp(2).
_SECCOMP_CALL = {"x86_64": 317, "aarch64": 277}
_PR_SET_NO_NEW_PRIVS, _SET_MODE_FILTER, _IN_ALL_THREADS = 38, 1, 1
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_TRAP, _ALLOW = 0x00030000, 0x7FFF0000


def holds_in_fork(condition: Callable[[], bool]) -> bool:
    """Return whether ``condition`` returns True in a fork, without crashing or hanging."""
    pid = processes.fork()
    if pid == 0:
        try:
            os._exit(_PASSED if condition() else 1)
        finally:
            os._exit(1)
    clock = Clock()
    deadline = clock.monotonic() + _TRIAL_SECONDS
    try:
        while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
            if clock.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
            clock.wait(threading.Event(), 0.001)
    except ChildProcessError:  # The project ignores SIGCHLD, so the exit code is lost.
        return False
    return os.waitstatus_to_exitcode(ended[1]) == _PASSED


def stays_in_process(action: Callable[[], object]) -> bool:
    """Return whether ``action``, in a fork, neither reads nor changes anything outside that fork.

    The kernel ends the fork instead of executing such a system call, so the trial has no effect.
    The result is False if the platform cannot ensure that.
    """

    def attempt() -> bool:
        if not _allow_only_local_calls():
            return False
        action()
        return True

    return holds_in_fork(attempt)


def _allow_only_local_calls() -> bool:
    calls = _LOCAL_CALLS.get(platform.machine())
    if calls is None or sys.maxsize < 2**32:
        return False
    program = [
        (_LOAD, 0, 0, 0),  # the number of the system call
        *((_JUMP_IF_EQUAL, len(calls) - index, 0, call) for index, call in enumerate(calls)),
        (_RETURN, 0, 0, _TRAP),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in program))
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    libc, word = ctypes.CDLL(None), ctypes.c_ulong
    libc.signal(signal.SIGSYS, libc._exit)  # Exit on SIGSYS, which would dump core by default.
    libc.prctl(_PR_SET_NO_NEW_PRIVS, word(1), word(0), word(0), word(0))
    seccomp = word(_SECCOMP_CALL[platform.machine()])
    return bool(libc.syscall(seccomp, word(_SET_MODE_FILTER), word(_IN_ALL_THREADS), header) == 0)
