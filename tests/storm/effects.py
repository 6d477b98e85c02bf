"""Read what the storm's jobs and tasks have recorded outside the database."""

import json


def read_effects(host, kind):
    lines = (host.path / "effects.jsonl").read_text().split("\n")[:-1]
    return [json.loads(line) for line in lines if line.startswith(f'{{"kind": "{kind}"')]
