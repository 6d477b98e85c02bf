"""The script that the parent of ``--with`` executes, to free the memory of Django and the project.

Its arguments are the node's, so that ``ps`` still shows the command.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from types import ModuleType

VARIABLE = "DISTCRON_PARENT"


def _main() -> int:
    # Skips the __init__.py of these packages, which import Django.
    for name in ("distcron_app", "distcron_app.scheduler.workers"):
        sys.modules[name] = package = ModuleType(name)
        package.__path__ = [str(Path(__file__).parents[3].joinpath(*name.split(".")))]

    from distcron_app.management.parent.log import ParentLog
    from distcron_app.management.parent.site_loop import SiteParent

    request = json.loads(os.environ.pop(VARIABLE))
    node_command = [sys.executable, *sys.argv[1:]]
    return SiteParent(node_command, request["server"], log=ParentLog(**request["log"])).run()


if __name__ == "__main__":
    sys.exit(_main())
