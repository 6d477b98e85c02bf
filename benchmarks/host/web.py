"""Start as a web process does, and print the CPU seconds and resident megabytes so far."""

import resource
import signal
import sys
import time
from pathlib import Path

from django.core.wsgi import get_wsgi_application
from django.urls import get_resolver

if __name__ == "__main__":
    get_wsgi_application()
    assert get_resolver().url_patterns
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    print(time.process_time(), pages * resource.getpagesize() / 1e6)
    if "--stay" in sys.argv:
        signal.pause()
