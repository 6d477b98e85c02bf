"""Processes, pipes and wake-ups on Windows. Defines the same names as ``posix``.

A job object takes the place of a process group, and an event takes the place of a stop signal.
"""

import codecs
import contextlib
import io
import ntpath
import os
import re
import shlex
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any
lazy import ctypes
lazy import msvcrt

lazy import psutil
lazy import win32api
lazy import win32con
lazy import win32event
lazy import win32job
lazy import win32pipe
lazy import win32process

from distcron_app.clock import Clock
from distcron_app.runtime.lazy import Deferred

KILLED = "killed"
SHELL_EXAMPLE = "cmd /c '...'"
# These variables are set for child processes. Python would otherwise write to a pipe in the ANSI
# code page, and fail on any character outside it.
UTF8_OUTPUT = {"PYTHONIOENCODING": "utf-8"}

_POLL_SECONDS = 0.02
_KILL_WAIT_SECONDS = 2.0
_ERROR_MORE_DATA = 234
# Allow trailing dots and spaces, because Windows ignores them at the end of a file name.
_BATCH_FILE = re.compile(r"\.(bat|cmd)[. ]*$", re.IGNORECASE)
_PLAIN_ARGUMENT = re.compile(r"[\w.:/\\-]+", re.ASCII)

kernel32: Any = Deferred(lambda: ctypes.WinDLL("kernel32", use_last_error=True))


class ProcessTree:
    """A child and its descendants, which die when this object or this process does.

    In a virtualenv, the child is a launcher that passes ``handles`` on to the interpreter.

    Ctrl-Break reaches every process of a console, and a process cannot make its children ignore it.
    A child therefore gets a hidden console of its own, unless it ``shares_console``.
    """

    shares_console = False

    def __init__(
        self,
        argv: Sequence[str],
        *,
        handles: Sequence[int] = (),
        gets_ctrl_c: bool = False,
        **options: Any,
    ) -> None:
        self._job = win32job.CreateJobObject(None, "")
        kind = win32job.JobObjectExtendedLimitInformation
        limits = win32job.QueryInformationJobObject(self._job, kind)
        limits["BasicLimitInformation"]["LimitFlags"] = win32job.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
        win32job.SetInformationJobObject(self._job, kind, limits)
        startup = subprocess.STARTUPINFO(lpAttributeList={"handle_list": list(handles)})
        # Start the child suspended, so that it cannot start a process before it is in the job
        # object.
        flags = win32con.CREATE_SUSPENDED
        if not self.shares_console:
            flags |= win32con.CREATE_NO_WINDOW
        if not gets_ctrl_c:
            flags |= win32con.CREATE_NEW_PROCESS_GROUP
        for handle in handles:
            os.set_handle_inheritable(handle, True)
        self.process = subprocess.Popen(argv, creationflags=flags, startupinfo=startup, **options)  # noqa: S603
        self.pid = self.process.pid
        try:
            for handle in handles:
                os.set_handle_inheritable(handle, False)
            access = win32con.PROCESS_SET_QUOTA | win32con.PROCESS_TERMINATE
            process = win32api.OpenProcess(access, False, self.pid)
            win32job.AssignProcessToJobObject(self._job, process)
            # Resume it through psutil, because Popen has closed the handle of its main thread.
            psutil.Process(self.pid).resume()
        except BaseException:
            self.process.kill()
            raise

    def has_exited(self) -> bool:
        return self.process.poll() is not None

    def wait(self) -> int:
        return self.process.wait()

    def has_members(self) -> bool:
        return not self.has_exited() or bool(self._descendants())

    def descendant_names(self) -> set[str]:
        names, access = set(), win32con.PROCESS_QUERY_INFORMATION | win32con.PROCESS_VM_READ
        for pid in self._descendants():
            with contextlib.suppress(win32api.error):
                process = win32api.OpenProcess(access, False, pid)
                names.add(ntpath.basename(win32process.GetModuleFileNameEx(process, 0)))
        # Leave out conhost.exe, which Windows starts for each new console.
        return names - {"conhost.exe"}

    def terminate_group(self) -> None:
        """Begin to kill the processes. Windows has no general way to ask a program to exit."""
        win32job.TerminateJobObject(self._job, 1)

    def kill_group(self) -> None:
        self.terminate_group()
        clock = Clock()
        deadline = clock.monotonic() + _KILL_WAIT_SECONDS
        while self.has_members() and clock.monotonic() < deadline:
            clock.wait(threading.Event(), _POLL_SECONDS)

    def _descendants(self) -> set[int]:
        return _members(int(self._job)) - {self.pid}


class Program(ProcessTree):
    shares_console = True  # the program uses its worker's console

    def __init__(
        self, argv: Sequence[str], env: Mapping[str, str], cwd: str | None, output: int
    ) -> None:
        # Variable names are case-insensitive. Convert them to upper case, so that a schedule's Path
        # replaces the node's PATH.
        env = UTF8_OUTPUT | {name.upper(): value for name, value in env.items()}
        # Use backslashes in the program's path, because cmd.exe takes a slash for an option.
        argv = [ntpath.normpath(argv[0]), *argv[1:]]
        try:
            super().__init__(
                argv, env=env, cwd=cwd, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        except OSError as error:
            error.filename = cwd if isinstance(error, NotADirectoryError) else argv[0]
            raise


class Interrupt:
    """Raises SIGINT in a child that has inherited ``handle`` and passed it to ``listen``.

    This uses an event object, because a console event would reach a whole group of processes, and
    only if they have a console.
    """

    def __init__(self) -> None:
        self._event = win32event.CreateEvent(None, False, False, None)
        self.handle = int(self._event)

    def send(self) -> None:
        win32event.SetEvent(self._event)

    @staticmethod
    def listen(handle: int, then: Callable[[], None] = lambda: None) -> None:
        def watch() -> None:
            while True:
                win32event.WaitForSingleObject(handle, win32event.INFINITE)
                # SIGINT is the only signal that ends time.sleep().
                signal.raise_signal(signal.SIGINT)
                then()

        # Ignore the console's Ctrl-Break. The parent forwards it up to one polling interval later,
        # and receiving both would count as two stop requests.
        win32api.SetConsoleCtrlHandler(lambda event: event == win32con.CTRL_BREAK_EVENT, True)
        os.set_handle_inheritable(handle, False)
        threading.Thread(target=watch, name="signals", daemon=True).start()


class SocketOffer:
    """Gives a socket to the process that has inherited ``handles`` and passes them to ``take``.

    A socket cannot be inherited reliably. It can be shared with a pid, but in a virtualenv that is
    not the pid of the child, so the process first sends its own.
    """

    def __init__(self) -> None:
        (self._pids, their_output), (their_input, self._answers) = os.pipe(), os.pipe()
        self._their_ends = their_output, their_input
        self.handles: list[int] = [msvcrt.get_osfhandle(end) for end in self._their_ends]

    def give(self, sock: socket.socket) -> None:
        """Share ``sock`` with the child. Blocks until the child asks for it or exits."""
        for end in self._their_ends:
            os.close(end)
        with (
            contextlib.suppress(OSError, ValueError),
            open(self._pids, "rb") as pids,
            open(self._answers, "wb") as answers,
        ):
            answers.write(sock.share(int(pids.readline())))

    @staticmethod
    def take(handles: Sequence[int]) -> socket.socket:
        with open(msvcrt.open_osfhandle(handles[0], os.O_WRONLY), "wb") as pids:
            pids.write(b"%d\n" % os.getpid())
        with open(msvcrt.open_osfhandle(handles[1], os.O_RDONLY), "rb") as answers:
            sock: socket.socket = socket.fromshare(answers.read())
        return sock


class Wakeup:
    """Ends a wait on a selector. Uses sockets, because ``select()`` accepts nothing else."""

    def __init__(self) -> None:
        self._reader, self._writer = socket_pair()
        self._writer.setblocking(False)
        self._lock = threading.RLock()

    def fileno(self) -> int:
        return self._reader.fileno()

    def set(self) -> None:
        with self._lock, contextlib.suppress(OSError):  # the socket is full or closed
            self._writer.send(b"w")

    def clear(self) -> None:
        self._reader.recv(4096)

    def close(self) -> None:
        with self._lock:
            self._writer.close()
            self._reader.close()


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return the ends of a loopback TCP connection."""
    first, second = socket.socketpair()
    for end in (first, second):
        end.setblocking(True)
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return first, second


take_socket = SocketOffer.take


def open_pipe(size: int = 0) -> tuple[int, int]:
    # Ask for a large buffer. A program could write only the default 4 KB between two polls.
    reader, writer = win32pipe.CreatePipe(None, size or 1024 * 1024)
    return (
        msvcrt.open_osfhandle(reader.Detach(), os.O_RDONLY | os.O_NOINHERIT),
        msvcrt.open_osfhandle(writer.Detach(), os.O_WRONLY | os.O_NOINHERIT),
    )


def read_pipe(pipe: int, size: int) -> bytes:
    if not _is_readable(pipe):
        raise BlockingIOError
    return os.read(pipe, size)


def wait_for_pipe(pipe: int, seconds: float | None = None) -> None:
    if not _is_readable(pipe):  # Poll, because Windows cannot wait for an anonymous pipe.
        Clock().wait(threading.Event(), _POLL_SECONDS)


def output_decoder() -> codecs.IncrementalDecoder:
    return _OutputDecoder()


def use_utf8_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            encoding = None if os.environ.get("PYTHONIOENCODING") else "utf-8"
            stream.reconfigure(encoding=encoding, errors="backslashreplace")


def split_command(line: str) -> list[str]:
    words = shlex.shlex(line, posix=True)
    words.whitespace_split, words.commenters, words.escape = True, "", ""
    return list(words)


def keeps_arguments(argv: Sequence[str]) -> bool:
    """Return False for a batch file whose arguments have special characters.

    ``cmd.exe`` parses the arguments of a batch file, and does so again wherever the file uses them.
    """
    is_batch = _BATCH_FILE.search(ntpath.normpath(argv[0]))
    return not is_batch or all(map(_PLAIN_ARGUMENT.fullmatch, argv[1:]))


def signals_blocked(signals: Iterable[int]) -> contextlib.AbstractContextManager[None]:
    return contextlib.nullcontext()


def _members(job: int, room: int = 64) -> set[int]:
    """Return the pids in a job object.

    This calls kernel32 directly, because pywin32's wrapper trusts the count of assigned processes.
    The wrapper returns a corrupt tuple if fewer are listed, and never returns if Windows reports
    none for a buffer that is too small.
    """
    layout = struct.Struct(f"II{room}P")  # JOBOBJECT_BASIC_PROCESS_ID_LIST
    buffer, kind = ctypes.create_string_buffer(layout.size), win32job.JobObjectBasicProcessIdList
    if kernel32.QueryInformationJobObject(ctypes.c_void_p(job), kind, buffer, layout.size, None):
        _assigned, listed, *pids = layout.unpack(buffer)
        return set(pids[:listed])
    if (code := ctypes.get_last_error()) != _ERROR_MORE_DATA:
        raise ctypes.WinError(code)
    return _members(job, 4 * room)


def _is_readable(pipe: int) -> bool:
    try:
        return bool(win32pipe.PeekNamedPipe(msvcrt.get_osfhandle(pipe), 0)[1])
    except win32api.error:  # all writers have closed it, so a read returns at once
        return True


class _OutputDecoder(codecs.IncrementalDecoder):
    """Reads each line as UTF-8, or else in the code page of console programs. CRLF becomes LF."""

    _pending = b""

    def decode(self, input: Any, final: bool = False) -> str:
        lines, self._pending, parts = (self._pending + input).splitlines(keepends=True), b"", []
        for line in lines:
            try:
                text, used = codecs.utf_8_decode(line, "strict", final)
            except UnicodeDecodeError:
                text, used = line.decode("oem", "replace"), len(line)
            parts.append(text)
            self._pending = line[used:]
        text = "".join(parts).replace("\r\n", "\n")
        if text.endswith("\r") and not final:
            text, self._pending = text[:-1], b"\r" + self._pending
        return text
