"""Support for ``--dry-run``."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from distcron_app.db import atomic, connection
from distcron_app.management.cli.output.console import Console


@contextlib.contextmanager
def rollback_if_dry_run(console: Console, dry_run: bool) -> Iterator[None]:
    """In a dry run, execute the block in a transaction and roll it back.

    The dry run therefore fails whenever the real run would.
    """
    if not dry_run:
        yield
        return
    with atomic():
        yield
        connection.set_rollback(True)
    console.dry_run_notice()
