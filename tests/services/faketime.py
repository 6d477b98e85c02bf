"""A wall clock that a test controls in another process."""

from pathlib import Path

from tests.services import NotInstalled


def faketime(clock_file: Path) -> dict[str, str]:
    """Return the environment of a process whose wall clock is that of ``clock_file``.

    The file holds the seconds it is ahead, as "+300", and may change at any time.
    """
    found = sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    if not found:
        raise NotInstalled("libfaketime is not installed.")
    return {
        "LD_PRELOAD": str(found[0]),
        "FAKETIME_TIMESTAMP_FILE": str(clock_file),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
