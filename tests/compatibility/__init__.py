"""Each release's stored data, the last one's documented API, and the project that records them."""

import dataclasses
import functools
import json
from pathlib import Path

ROOT = Path(__file__).parents[2]
RECORDS = Path(__file__).parent / "released"
DOCUMENTED_API = Path(__file__).parent / "documented.txt"

TASK_POLICIES = {
    "*.flaky": {"max_attempts": 2, "backoff": "fixed", "backoff_delays": "3600"},
    "*.resume": {"delivery": "at_least_once"},
    "*.limited": {"concurrency_key": "customer-{customer}"},
    "*.unique": {"unique": True, "delivery": "at_least_once"},
}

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
    def migrations(self):
        """The names of the release's migrations, which its databases have recorded."""
        return self.read("migrations.txt").split()

    @property
    def last_migration(self):
        return ("distcron", max(self.migrations))


# From the oldest to the newest.
RELEASES = sorted(
    (Release(path.name) for path in RECORDS.iterdir() if path.is_dir()),
    key=lambda release: (release.last_migration, release.version),
)
