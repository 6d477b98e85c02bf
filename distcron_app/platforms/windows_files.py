"""Lock files on Windows, with the names of ``posix_files``."""

from __future__ import annotations

import os

from distcron_app.platforms.windows import library, msvcrt, win32api, win32con

# File names ignore case, some are reserved, and a whole path may have only 260 characters.
MAX_STEM_LENGTH = 0
# No other process can read a locked byte, so it lies beyond the contents.
_LOCKED_OFFSET = 2**30
_ERROR_LOCK_VIOLATION = 33

win32file = library("win32file")


def open_file(path: str, flags: int, mode: int = 0o600) -> int:
    """``os.open()`` would keep everyone from renaming or deleting the file."""
    access = win32con.GENERIC_READ | (win32con.GENERIC_WRITE if flags & os.O_RDWR else 0)
    sharing = win32con.FILE_SHARE_READ | win32con.FILE_SHARE_WRITE | win32con.FILE_SHARE_DELETE
    creation = win32con.OPEN_ALWAYS if flags & os.O_CREAT else win32con.OPEN_EXISTING
    try:
        handle = win32file.CreateFile(path, access, sharing, None, creation, 0, None)
    except win32api.error as error:
        raise OSError(0, error.strerror, path, error.winerror) from None
    return int(msvcrt.open_osfhandle(handle.Detach(), os.O_NOINHERIT))


def lock(fd: int) -> None:
    position = win32file.OVERLAPPED()
    position.Offset = _LOCKED_OFFSET
    flags = win32con.LOCKFILE_EXCLUSIVE_LOCK | win32con.LOCKFILE_FAIL_IMMEDIATELY
    try:
        win32file.LockFileEx(msvcrt.get_osfhandle(fd), flags, 1, 0, position)
    except win32api.error as error:
        if error.winerror == _ERROR_LOCK_VIOLATION:
            raise BlockingIOError from None
        raise OSError(0, error.strerror, None, error.winerror) from None


def write_at_start(fd: int, content: bytes) -> None:
    os.lseek(fd, 0, os.SEEK_SET)
    os.write(fd, content)


def remove(path: str) -> None:
    """A deleted file may keep its name until every process has closed it."""
    deleted = os.path.join(os.path.dirname(path), f"{os.urandom(8).hex()}.deleted")
    os.rename(path, deleted)
    os.unlink(deleted)
