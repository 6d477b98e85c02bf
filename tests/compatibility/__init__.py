"""Data and API names recorded from each release, and the project that recorded them."""

import dataclasses
import functools
import json
from pathlib import Path

ROOT = Path(__file__).parents[2]
RECORDS = Path(__file__).parent / "released"

# Sent while recording, and again by the tests.
IDEMPOTENT_REQUEST = {
    "data": {"reason": "Deploy"},
    "content_type": "application/json",
    "headers": {"Idempotency-Key": "release-2.4.1"},
}


@dataclasses.dataclass(frozen=True)
class Release:
    """The files in ``released/<commit>/``, which that commit's code wrote."""

    commit: str

    def __str__(self):
        return self.commit

    def path(self, name):
        return RECORDS / self.commit / name

    def read(self, name):
        return self.path(name).read_text(encoding="utf-8")

    @functools.cached_property
    def rows(self):
        """Pairs of a model label and the stored values of one row."""
        return json.loads(self.read("rows.json"))

    @property
    def labels(self):
        """The labels of the models that have rows."""
        return {label for label, _row in self.rows}

    @property
    def version(self):
        """The version that the release's node reported."""
        return dict(self.rows)["distcron.Node"]["version"]

    @property
    def checksums(self):
        """The SHA-256 of each migration, by file name."""
        lines = self.read("migrations.sha256").splitlines()
        return {name: checksum for checksum, name in map(str.split, lines)}

    @property
    def last_migration(self):
        return ("distcron", max(self.checksums).removesuffix(".py"))


RELEASES = [Release(path.name) for path in sorted(RECORDS.iterdir()) if path.is_dir()]
