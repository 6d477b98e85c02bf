"""The virtualenv's sitecustomize. It hides what Windows has and Wine 8 lacks."""

import _winapi
import socket
import sys

vars(_winapi).pop("CopyFile2", None)  # shutil.copy2() uses it
sys.modules["_wmi"] = None  # platform.uname() uses it
for name in ("TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT"):  # redis-py sets them
    vars(socket).pop(name, None)
