"""Lock files on Windows. Defines the same names as ``posix_files``."""

import os
lazy import msvcrt

lazy import win32api
lazy import win32con
lazy import win32file

# Always hash lock names. On Windows, file names ignore case, some are reserved, and a whole path
# may have only 260 characters.
MAX_STEM_LENGTH = 0
# Lock a byte far beyond the file's contents, because other processes cannot read a locked byte.
_LOCKED_OFFSET = 2**30
_ERROR_LOCK_VIOLATION = 33


def open_file(path: str, flags: int, mode: int = 0o600) -> int:
    """Open a file that others can still rename or delete, which ``os.open()`` would prevent."""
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
    """Delete a file, and free its name at once.

    The file is renamed first, because a deleted file may keep its name until every process has
    closed it.
    """
    deleted = os.path.join(os.path.dirname(path), f"{os.urandom(8).hex()}.deleted")
    os.rename(path, deleted)
    os.unlink(deleted)
