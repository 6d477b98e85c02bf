"""Leaves an orphaned grandchild, and writes the pids of the family to a file."""

import os
import subprocess
import sys
import time
from pathlib import Path

import psutil


def start(key):
    subprocess.run([sys.executable, __file__, key, str(os.getpid())], check=True)


if __name__ == "__main__":
    key, *parent = sys.argv[1:]
    orphan = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(900)"])
    family = map(psutil.Process, [orphan.pid, int(*parent) or os.getpid()])
    Path(f"{key}.new").write_text("".join(f"{each.pid} {each.create_time()}\n" for each in family))
    os.replace(f"{key}.new", f"{key}.pids")
    if not parent:
        time.sleep(900)
