"""A strict parser for Prometheus' text format, which also runs promtool if it is installed."""

import re
import shutil
import subprocess

PROMTOOL = shutil.which("promtool")

_NAME = re.compile(r"distcron_[a-z]+(_[a-z]+)*")
_SAMPLE = re.compile(r'([a-z_]+)(?:\{((?:[a-z]+="(?:[^"\\\n]|\\[\\n"])*",?)+)\})? (\S+)')
_ENDINGS = {"counter": ("",), "gauge": ("",), "histogram": ("_bucket", "_sum", "_count")}

Samples = dict[str, float]


def samples_of(text: str) -> Samples:
    """Return the samples by name and labels. Fail if the text is malformed."""
    found: Samples = {}
    families: set[str] = set()
    name = kind = ""
    assert text.endswith("\n")
    for line in text.splitlines():
        if line.startswith("# HELP "):
            _hash, _help, name, said = line.split(" ", 3)
            assert said.endswith("."), line
            assert _NAME.fullmatch(name), line
            assert name not in families, f"{name} comes twice"
            families.add(name)
        elif line.startswith("# TYPE "):
            _hash, _type, of, kind = line.split(" ")
            assert of == name, line
            assert name.endswith("_total") == (kind == "counter"), line
        else:
            sample = _SAMPLE.fullmatch(line)
            assert sample, line
            assert sample[1] in {name + ending for ending in _ENDINGS[kind]}, line
            assert line.rpartition(" ")[0] not in found, line
            found[line.rpartition(" ")[0]] = float(sample[3])
    return found


def names_in(text: str) -> set[str]:
    """Return the names under which Prometheus stores the metrics in ``text``."""
    return {sample.partition("{")[0] for sample in samples_of(text)}


def promtool(*arguments: str, text: str = "", folder: str | None = None) -> str:
    """Return promtool's output. Fail if it reports a problem."""
    assert PROMTOOL is not None
    done = subprocess.run(
        [PROMTOOL, *arguments], input=text, capture_output=True, text=True, cwd=folder
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr
