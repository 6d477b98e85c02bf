"""Execute the examples of the how-to guides and reference pages."""

import re
import sys
import types
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from django.test import Client

from distcron_app import JobContext, job, signals
from distcron_app.conf import setting_errors
from distcron_app.jobs.defined import defined_keys
from distcron_app.models import Calendar, Run, Schedule
from distcron_app.notifications.sending import signature
from distcron_app.testing import make_context
from distcron_app.transfer.from_code.code_schedules import check_definitions
from tests.code import Code
from tests.docs import ENGLISH_PAGES, code_blocks, example, schedulerctl_calls
from tests.factories import make_invoice_schedule, make_past_run
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _private_job_registry(monkeypatch: pytest.MonkeyPatch) -> None:
    Code(monkeypatch)


def examples(prefix: str) -> list[Any]:
    return [
        pytest.param(block, id=f"{page.stem}-{number}")
        for page in ENGLISH_PAGES
        for number, block in enumerate(code_blocks(page, "python", prefix))
    ]


def execute(source: str, **names: Any) -> types.ModuleType:
    module = types.ModuleType("billing.jobs")
    vars(module).update(names)
    exec(source, vars(module))
    return module


def run_commands(page: str) -> None:
    # Partitioning needs PostgreSQL and changes the schema, so it has its own tests.
    calls = [call for call in schedulerctl_calls(page) if call[0] != "partitions"]
    assert calls
    for arguments in calls:
        result = ctl(*arguments)
        assert result.code == 0, (arguments, result)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("source", examples("# billing/jobs.py"))
def test_job_example_registers_and_syncs(source: str) -> None:
    Calendar.objects.create(name="Holidays")
    execute(source)
    assert check_definitions(None) == []
    assert ctl("sync").code == 0
    synced = Schedule.objects.filter(key__in=defined_keys(), state="active")
    assert synced.count() == len(re.findall(r"\b(?:cron|every|after)\(", source))


@pytest.mark.parametrize("source", examples("# settings.py"))
def test_settings_example_is_valid(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in re.findall(r"environ\[.(\w+)", source):
        is_url = name.endswith(("_URL", "_WEBHOOK"))
        monkeypatch.setenv(name, "https://hooks.example.com/x" if is_url else "x" * 32)
    module = execute(source, INSTALLED_APPS=[], DATABASES={"default": {}}, DISTCRON={})
    assert setting_errors(module.DISTCRON) == []


@pytest.mark.parametrize("name", ["manual-runs", "retention", "troubleshooting"])
def test_commands_for_an_existing_schedule_succeed(name: str) -> None:
    execute(example("README.md", "billing/jobs.py"))
    assert ctl(*schedulerctl_calls("docs/quickstart.md")[0]).code == 0
    run_commands(f"docs/how-to/{name}.md")


def test_schedules_are_created_with_the_cli_and_orm() -> None:
    page = "docs/how-to/schedules.md"
    execute(example(page, "billing/jobs.py"))
    assert "billing-archive-invoices" in defined_keys()
    execute(example("README.md", "billing/jobs.py"))
    run_commands(page)
    execute(example("docs/reference/databases.md", "python manage.py shell"))
    assert Schedule.objects.get(key="monthly").cron == "0 3 1 * *"
    assert Schedule.objects.get(key="final-invoices").next_run_at


def test_job_converts_its_scheduled_time_to_the_local_date() -> None:
    module = execute(example("docs/how-to/jobs.md", "billing/jobs.py, with the local date"))
    two_in_jakarta = datetime(2027, 1, 3, 19, tzinfo=UTC)
    assert module.open_day(make_context(scheduled_at=two_in_jakarta)) == "opened 2027-01-04"


def test_alert_options_are_set_with_the_cli(settings: Any) -> None:
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY_CHANNELS": {"ops": {"mail": ["a@b.org"]}}}
    execute(example("README.md", "billing/jobs.py"))
    assert ctl(*schedulerctl_calls("docs/quickstart.md")[0]).code == 0
    run_commands("docs/how-to/alerts.md")
    assert Schedule.objects.get(key="invoices").alert_after == 3


def test_debugging_example_repeats_a_failed_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "breakpointhook", sys.breakpointhook)  # The example replaces it.

    @job(name="billing.export")
    def export(ctx: JobContext, batch: int = 100) -> None:
        raise OSError(batch, ctx.scheduled_at)

    schedule = make_invoice_schedule("invoices")
    run = make_past_run(schedule, state="failed", job="billing.export", arguments={"batch": 7})
    with pytest.raises(OSError, match="7") as raised:
        execute(example("docs/how-to/debugging.md", "python manage.py shell"))
    assert raised.value.args == (7, run.scheduled_time)


def test_parent_for_debugging_gives_the_chained_runs_key() -> None:
    parent = make_past_run(make_invoice_schedule("invoices"), result=7)
    names = {"run": Run(parent=parent)}
    exec(example("docs/how-to/debugging.md", "For a chained run"), names)
    context = make_context(schedule_id=5, parent=names["parent"])
    assert context.idempotency_key == f"5:after:{parent.pk}:{parent.attempt}"
    assert context.parent.result == 7


def test_chained_schedule_is_created() -> None:
    execute(example("docs/how-to/chains.md", "billing/jobs.py"))
    run_commands("docs/how-to/chains.md")
    assert "After Invoices succeeds" in ctl("show", "report").out


def test_command_and_program_are_scheduled(settings: Any) -> None:
    page = "docs/how-to/management-commands.md"
    for source in code_blocks(page, "python", "# settings.py"):
        settings.DISTCRON = settings.DISTCRON | execute(source).DISTCRON
    run_commands(page)
    assert Schedule.objects.get(key="sessions").arguments["args"] == ["--verbosity", "0"]
    assert Schedule.objects.get(key="disk").arguments["argv"] == ["/bin/df", "-h"]
    execute(example(page, "billing/jobs.py")).clear_sessions()


def test_dst_example_runs_after_the_gap() -> None:
    (arguments,) = schedulerctl_calls("docs/how-to/time-zones.md")
    times = [run["local"] for run in ctl(*arguments, "--json").data["occurrences"]]
    assert "2027-03-14T03:00:00-04:00" in times


def test_yaml_example_imports(tmp_path: Path) -> None:
    file = tmp_path / "schedules.yaml"
    file.write_text(code_blocks("docs/reference/imports.md", "yaml")[0])
    assert ctl("import", str(file), "--yes").code == 0
    assert Schedule.objects.get(key="clear-sessions").run_timeout_seconds == 600


def test_probe_urls_respond(client: Client, settings: Any) -> None:
    source = example("docs/how-to/monitoring.md", "urls.py")
    settings.ROOT_URLCONF = execute(source, urlpatterns=[])
    assert [client.get(path).status_code for path in ("/live", "/ready")] == [200, 200]


def test_webhook_example_verifies_signatures() -> None:
    verify = execute(example("docs/how-to/alerts.md", "billing/webhooks.py")).has_valid_signature
    header = signature("secret", b"{}", 1_800_000_000)
    assert verify(b"secret", header, b"{}")
    assert not verify(b"secret", header, b"[]")


def test_signal_receiver_prints_the_error(capsys: pytest.CaptureFixture[str]) -> None:
    run = make_past_run(
        make_invoice_schedule("invoices"), state="failed", error="OSError: disk full"
    )
    module = execute(example("docs/reference/python-api.md", "billing/receivers.py"))
    try:
        signals.emit(signals.run_finished, run_id=run.pk, state=run.state)
    finally:
        signals.run_finished.disconnect(module.print_failure)
    assert run.error in capsys.readouterr().out
