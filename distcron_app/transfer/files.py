"""Read an import file of bounded size, and comment out lines of a crontab in place."""

from __future__ import annotations

import codecs
from collections.abc import Collection
from pathlib import Path
from typing import IO, Any

from django.utils.translation import gettext as _

from distcron_app.timetable.crontab import disabled_lines
from distcron_app.transfer.loading import MAX_ITEMS


def read_bytes(stream: IO[Any], limit: int) -> bytes:
    """Return the content of a stream. Raise ValueError if it is longer than ``limit``."""
    content = getattr(stream, "buffer", stream).read(limit + 1)
    data: bytes = content.encode() if isinstance(content, str) else content
    if len(data) > limit:
        raise ValueError(_("The file is larger than %d MB. Split it.") % (limit >> 20))
    if max(data.count(b"\n"), data.count(b"\r")) > MAX_ITEMS:
        raise ValueError(_("The document has more than %d lines or items. Split it.") % MAX_ITEMS)
    return data


def comment_out(path: Path, data: bytes, numbers: Collection[int]) -> Path:
    """Comment out lines, keeping every other byte, and return the path of a backup.

    Raise OSError if the file cannot be written or its content is no longer ``data``.
    """
    if path.read_bytes() != data:
        raise OSError(_("The file changed during the import."))
    backup, count = path.with_name(f"{path.name}.before-distcron"), 1
    while backup.exists():
        count += 1
        backup = path.with_name(f"{path.name}.before-distcron-{count}")
    # Create the backup without read access for others, because the crontab may contain secrets.
    backup.touch(mode=0o600, exist_ok=False)
    backup.write_bytes(data)
    backup.chmod(path.stat().st_mode)
    mark = codecs.BOM_UTF8 if data.startswith(codecs.BOM_UTF8) else b""
    edited = disabled_lines(data.decode("utf-8-sig"), numbers)
    # Write in place instead of replacing the file, because cron checks the file's owner.
    path.write_bytes(mark + edited.encode())
    return backup
