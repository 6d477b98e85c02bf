"""The JSON lines that a host project's jobs write."""

import json


def lines(host, name):
    path = host.path / f"{name}.jsonl"
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []
