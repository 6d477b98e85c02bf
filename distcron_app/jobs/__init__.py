"""Job registration, argument validation and the execution of a single attempt."""

import os

# Put a nonexistent directory first on the package's path. django-extensions treats each module in
# the first directory of an app's "jobs" package as one of its own jobs, and its runjob and runjobs
# commands would fail on ours. Both it and Python's import system skip a missing directory.
__path__.insert(0, os.path.join(__path__[0], "no-django-extensions-jobs"))
