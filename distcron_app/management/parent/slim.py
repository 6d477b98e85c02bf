"""The script that the parent executes, to free the memory of Django and the project.

Its arguments are the node's, so that ``ps`` still shows the command.
"""

import os
import pickle
import sys
from pathlib import Path
from types import ModuleType

# The environment variable that holds the descriptor of a file with the pickled Plan. The plan is
# not passed directly, because it has secrets and can be too large for a variable.
VARIABLE = "DISTCRON_PARENT"


def _main() -> int:
    # Register empty packages, to skip their __init__.py, which imports Django.
    for name in ("distcron_app", "distcron_app.workers"):
        sys.modules[name] = package = ModuleType(name)
        package.__path__ = [str(Path(__file__).parents[3].joinpath(*name.split(".")))]

    from distcron_app.management.parent.loop import Parent

    with open(int(os.environ.pop(VARIABLE)), "rb") as file:
        plan = pickle.load(file)  # noqa: S301 - written by this process, before the exec
    return Parent(plan).run()


if __name__ == "__main__":
    sys.exit(_main())
