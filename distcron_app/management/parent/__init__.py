"""The node's parent process, under ``--hot-restart``, ``--reload``, ``--sleep`` and ``--with``.

Only ``launch``, ``sources`` and ``alert_sender`` may import Django; see ``slim``. ``system`` has
the calls that differ between POSIX and Windows.
"""

from typing import TYPE_CHECKING

from distcron_app.platforms import IS_POSIX

if TYPE_CHECKING or IS_POSIX:
    from distcron_app.management.parent import posix as system
else:
    from distcron_app.management.parent import windows as system

__all__ = ["system"]
