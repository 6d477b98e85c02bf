"""The Windows rules that need no Windows. tests/windows has the rest."""

import ctypes
import inspect
import struct
from types import SimpleNamespace

import pytest

from distcron_app.management.parent import posix as posix_parent
from distcron_app.management.parent import windows as windows_parent
from distcron_app.platforms import posix, posix_files, windows, windows_files


@pytest.mark.parametrize(
    ("model", "port"),
    [
        (posix, windows),
        (posix.Program, windows.Program),
        (posix.Wakeup, windows.Wakeup),
        (posix_files, windows_files),
        (posix_parent, windows_parent),
    ],
)
def test_windows_has_every_name_of_posix(model, port):
    module = inspect.getmodule(model)
    names = {
        name
        for name, value in vars(model).items()
        if name[0] != "_" and (name.isupper() or inspect.getmodule(value) is module)
    }
    assert names
    assert names - set(dir(port)) <= {"replace_process", "scratch_file", "PID_VARIABLES"}


@pytest.mark.parametrize("name", ["a.bat", "a.CMD", "a.bat. ", "a.bat/", r"a.bat\x\.."])
@pytest.mark.parametrize("text", ["a&b", "%PATH%", "!A!", '"', "a b", "a\n", "", "a=b", "^", "＆"])
def test_a_batch_file_takes_only_plain_arguments(name, text):
    assert not windows.keeps_arguments([f"C:/{name}", "first", text])
    assert windows.keeps_arguments([f"C:/{name}", "--day", "2027-01-31", r"C:\in_1.csv"])
    assert windows.keeps_arguments(["C:/a.bat/tool.exe", text])


def test_a_command_line_keeps_its_backslashes():
    line = r"""venv\Scripts\python "C:\my site\manage.py" '#1'"""
    assert windows.split_command(line) == [r"venv\Scripts\python", r"C:\my site\manage.py", "#1"]


def test_output_may_arrive_in_any_pieces():
    decoder, data = windows.output_decoder(), "日本\r\n1%\r2%\r\n🎉".encode()
    assert "".join(decoder.decode(bytes([byte])) for byte in data) == "日本\n1%\r2%\n🎉"


@pytest.mark.parametrize(("listed", "exiting"), [(0, 1), (2, 1), (300, 0)])
def test_a_job_object_is_listed_whatever_its_count_of_processes(monkeypatch, listed, exiting):
    """Wine shows neither an exiting process nor the empty answer of Windows 10 to a full buffer."""
    pids = range(4, 4 + listed)
    answer = struct.pack(f"II{listed}P", listed + exiting, listed, *pids)

    def query(job, kind, buffer, size, length):
        if len(answer) <= size:
            buffer[: len(answer)] = answer
        return len(answer) <= size

    monkeypatch.setattr(windows, "kernel32", SimpleNamespace(QueryInformationJobObject=query))
    # setattr() would read the old value, and so complete the lazy import.
    monkeypatch.setitem(vars(windows), "win32job", SimpleNamespace(JobObjectBasicProcessIdList=3))
    monkeypatch.setattr(
        windows, "ctypes", SimpleNamespace(**vars(ctypes), get_last_error=lambda: 234)
    )
    assert windows._members(1) == set(pids)
