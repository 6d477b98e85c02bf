"""An unsynchronized counter that is incremented under a lock.

Run ``python -m tests.contracts.counting '{"settings": {...}, "counter": path, "times": 100}'`` to
act as another node. With ``"hold": name``, it instead acquires that lock, prints ``held``, ``busy``
or the error, and holds it until EOF; each input line renews the lock and prints the result.
``"fork": true`` also forks an idle child. ``"user": [uid, gid]`` and ``"umask": 63`` set the
process's user and umask.
"""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import pymysql
from django.utils.translation import gettext

NAME = "schedule:1"
TTL_MS = 30_000


def count(backend: Any, counter: Path, times: int) -> None:
    """Add one to the number in ``counter``, ``times`` times, each under the lock."""
    from distcron_app.locks.base import new_owner_token

    for _ in range(times):
        while not (won := backend.acquire({NAME: new_owner_token()}, TTL_MS)):
            time.sleep(0.0002)
        # Not atomic, so concurrent callers would lose an increment.
        counter.write_text(str(int(counter.read_text()) + 1))
        assert backend.release(won.values()) == {NAME}


def main(given: dict[str, Any]) -> None:
    from django.conf import settings

    settings.configure(**given["settings"])
    pymysql.version_info = (2, 2, 7, "final", 0)
    pymysql.install_as_MySQLdb()
    from distcron_app.errors import LockUnavailable
    from distcron_app.locks.base import new_owner_token
    from distcron_app.locks.levels import get_level

    if "user" in given:
        # The new user may be unable to read Python's own files.
        import distcron_app.locks.file  # noqa: F401

        _become(*given["user"])
    os.umask(given.get("umask", 0o022))
    backend = get_level(given.get("level", "standard")).backend
    if "hold" in given:
        ttl_ms = given.get("ttl_ms", TTL_MS)
        try:
            won = backend.acquire({given["hold"]: new_owner_token()}, ttl_ms)
        except LockUnavailable as error:
            sys.exit(print(error))
        if given.get("fork") and os.fork() == 0:
            sys.stdin.read()
            os._exit(0)
        print("held" if won else "busy", flush=True)
        for _line in sys.stdin:
            print("renewed" if backend.renew(won.values(), ttl_ms) else "lost", flush=True)
    else:
        count(backend, Path(given["counter"]), given["times"])


def _become(user: int, group: int) -> None:
    # Switch users after the imports: the other user may be unable to read the interpreter
    # or its modules.
    gettext("")
    if (user, group) != (os.getuid(), os.getgid()):
        os.setgroups([group])
        os.setgid(user)
        os.setuid(user)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
