"""Finding jobs, fields and subcommands: listings, help, aliases and suggestions."""

import pytest

from distcron_app.management.cli.registry import suggest_subcommands
from distcron_app.transfer.importer import COLUMNS
from tests.factories import make_invoice_schedule, make_past_run
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


def test_jobs_lists_matching_jobs_with_their_parameters() -> None:
    (job,) = ctl("jobs", "DEMO.GREET", "--json").data["jobs"]
    first = job["parameters"][0]
    assert (first["name"], first["type"], first["required"]) == ("name", "str", True)
    assert "name: str" in ctl("jobs", "demo.greet").out
    assert ctl("jobs", "no-such-job").out == ""


@pytest.mark.parametrize("name", ["add", "edit"])
def test_help_lists_every_field(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        ctl(name, "--help")
    text = capsys.readouterr().out
    assert [field for field in COLUMNS if f"\n  {field} " not in text] == []


@pytest.mark.parametrize(
    ("alias", "name", "flags"), [("again", "retry", ["--dry-run"]), ("output", "logs", [])]
)
def test_an_alias_keeps_its_json(alias: str, name: str, flags: list[str]) -> None:
    run = make_past_run(make_invoice_schedule(), "failed", attempt=1)
    old, new = (ctl(verb, str(run.pk), *flags, "--json").data for verb in (alias, name))
    assert (old.pop("verb"), new.pop("verb")) == (alias, name)
    assert old == new


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("lits", ["list"]),
        ("log", ["logs"]),
        ("ouput", ["logs"]),
        ("END_SILENCE", ["end-silence"]),
        ("rum", ["run"]),
        ("rrun", ["run"]),
        ("bakfills", ["backfills"]),
        ("eist", []),
        ("unpause", ["resume"]),
        ("unsilence", ["end-silence"]),
        ("remove", ["delete"]),
        ("rerun", ["retry"]),
        ("undelete", []),
        ("undrain", []),
        ("start", []),
        ("mail", []),
    ],
)
def test_only_typos_and_synonyms_are_suggested(word: str, expected: list[str]) -> None:
    assert suggest_subcommands(word) == expected


def test_an_unknown_flag_is_not_mistaken_for_a_similar_one() -> None:
    error = ctl("edit", "invoice-close", "--timeout", "60").error
    assert "--timeout" in error and "--timezone" not in error
