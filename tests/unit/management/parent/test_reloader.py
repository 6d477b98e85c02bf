"""The files that ``runscheduler --reload`` watches."""

import pytest
from django.core.management import CommandError, call_command

from distcron_app.management.parent import sources


def test_watches_only_project_code(tmp_path, settings):
    settings.BASE_DIR, settings.MEDIA_ROOT = tmp_path, tmp_path / "uploads"
    watched = ["manage.py", "src/shop/jobs.py"]
    ignored = ["env/pyvenv.cfg", "env/bin/a.py", ".git/a.py", "uploads/a.py", ".#a.py", "db"]
    for name in watched + ignored:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "dangling.py").symlink_to("missing")
    assert set(sources.snapshot([tmp_path])) == {str(tmp_path / name) for name in watched}
    roots = sources.source_roots()
    assert tmp_path in roots
    assert not any("site-packages" in root.parts for root in roots)


def test_call_command_cannot_reload():
    with pytest.raises(CommandError, match="--reload"):
        call_command("runscheduler", reload=True)
