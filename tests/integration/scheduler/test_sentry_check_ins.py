"""Check-ins stay within Sentry's rate limit."""

from datetime import UTC, datetime, timedelta

import pytest
import sentry_sdk

from distcron_app.workers.attempts.runner import Assignment, execute
from tests.factories import make_run, make_schedule

pytestmark = pytest.mark.django_db
MINUTE = datetime(2090, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("interval", "skipped", "expected"),
    [(5, (), [0, 30]), (5, (0, 30), [5, 35]), (20, (), [0, 20, 40])],
)
def test_at_most_six_check_ins_a_minute(settings, monkeypatch, interval, skipped, expected):
    settings.DISTCRON = settings.DISTCRON | {
        "JOB_MIDDLEWARE": ["distcron_app.contrib.sentry.SentryMiddleware"],
        "SENTRY_MONITORS": ["*"],
    }
    timing = {"kind": "interval", "interval_seconds": interval, "interval_anchor": MINUTE}
    schedule, seconds = make_schedule(cron="", **timing), []

    class Transport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            seconds.extend(second for item in envelope.items if item.type == "check_in")

    client = sentry_sdk.Client(
        dsn="http://key@127.0.0.1/1", transport=Transport, release="1", default_integrations=False
    )
    with monkeypatch.context() as patch:
        patch.setattr(sentry_sdk.get_global_scope(), "client", client)
        for second in range(0, 60, interval):
            at, attempt = MINUTE + timedelta(seconds=second), int(second not in skipped)
            run = make_run(schedule=schedule, scheduled_at=at, state="skipped", attempt=attempt)
            work = Assignment(run.pk, schedule.pk, schedule.key, schedule.job, {}, at, 1, 1)
            if attempt:
                execute(work, context=work.context(), output_limit_bytes=0)
    client.close()
    assert seconds == sorted(expected * 2)
