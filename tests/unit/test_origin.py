"""The environment that a process started with. The host tests start real nodes from it."""

import subprocess
import sys

import pytest

from distcron_app.platforms import origin
from tests.docs import ROOT


def test_a_repeated_name_keeps_its_first_value_as_in_os_environ():
    block = b"A=1\0A=2\0B=x=\xff\0junk\0C=\0"
    assert origin._parse_environment(block) == {"A": "1", "B": "x=\udcff", "C": ""}


def test_an_environment_under_a_process_title_is_refused():
    with pytest.raises(ValueError, match="SPT_NOENV"):
        origin._parse_environment(b"title\0\0\0\0")


@pytest.mark.tier("ci")
def test_a_script_is_repeated_with_its_first_directory_and_variables(tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "src/manage.py").write_text(
        "import os; os.chdir('src'); del os.environ['A']; os.environ['B'] = '2'\n"
        "from distcron_app.platforms.origin import original_invocation\n"
        "_arguments, variables, directory = original_invocation()\n"
        "print(variables['A'], 'B' in variables, directory)"
    )
    env = {"A": "1", "PYTHONPATH": str(ROOT)}
    output = subprocess.check_output([sys.executable, "src/manage.py"], cwd=tmp_path, env=env)
    assert output.decode() == f"1 False {tmp_path}/\n"
