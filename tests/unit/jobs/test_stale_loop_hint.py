"""The hint for an async client that outlives the event loop of its first run."""

import asyncio

import pytest

from distcron_app import job
from distcron_app.jobs import registry
from distcron_app.workers.attempts.error_text import ERROR_LENGTH, reuse_hints
from distcron_app.workers.attempts.runner import execute
from tests.integration.scheduler.pools import assignment


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    loops = []

    @job(name="tests.use_client")
    async def use_client(wrapped_in: str = "") -> None:
        loops.append(asyncio.get_running_loop())
        try:
            loops[0].call_soon(int)
        except RuntimeError as error:
            if wrapped_in:
                raise ConnectionError(wrapped_in) from error
            raise

    def run_job(**arguments):
        given = assignment(1, "tests.use_client", **arguments)
        return execute(given, context=given.context(), output_limit_bytes=1000)

    assert run_job().state == "succeeded"
    return run_job


def test_closed_loop_gets_a_hint_and_keeps_its_fingerprint(run):
    outcome = run()
    assert outcome.error.startswith("RuntimeError: Event loop is closed. ")
    assert "shared_loop=True" in outcome.error
    assert "--fresh" in outcome.error
    assert outcome.fingerprint == f"RuntimeError in {__name__}.run.<locals>.use_client"


def test_hint_survives_a_long_error_that_wraps_the_cause(run):
    outcome = run(wrapped_in="x" * 1000)
    assert "shared_loop=True" in outcome.error
    assert len(outcome.error) <= ERROR_LENGTH


def test_a_used_reactor_gets_a_hint_only_in_a_reused_process():
    trace = "Traceback (most recent call last):\ntwisted.internet.error.ReactorNotRestartable\n"
    assert "--fresh" in "".join(reuse_hints(trace, is_reused=True))
    assert not list(reuse_hints(trace, is_reused=False))
