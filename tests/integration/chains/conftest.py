import json

import pytest

from tests.integration.schedulerctl import ctl


@pytest.fixture
def load(tmp_path):
    """Return a function that imports a file with these schedules."""

    def run(*rows, flags=("--json",)):
        (tmp_path / "file").write_text(json.dumps({"schedules": rows}))
        return ctl("import", str(tmp_path / "file"), "--yes", *flags)

    return run
