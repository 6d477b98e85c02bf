"""The file that a container's probe checks."""

from distcron_app.scheduler.liveness.systemd import LivenessNotifier
from tests.clock import FrozenClock


def test_an_unwritable_file_is_logged_once_until_it_has_been_written(monkeypatch, tmp_path):
    alive = tmp_path / "volume/alive"
    monkeypatch.setenv("DISTCRON_ALIVE_FILE", str(alive))
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    clock, events = FrozenClock(), []
    notifier = LivenessNotifier(clock, lambda event, **fields: events.append((event, fields)))

    def report_twice():
        for _report in range(2):
            clock.advance(2)
            notifier.alive("")

    logged = ("alive_file_unwritable", {"path": str(alive), "cause": "No such file or directory"})
    report_twice()
    assert events == [logged]

    alive.parent.mkdir()
    report_twice()
    assert alive.exists() and events == [logged]

    alive.parent.rename(tmp_path / "gone")
    report_twice()
    assert events == [logged, logged]
