"""Job middleware that records an OpenTelemetry span for each attempt."""

from datetime import datetime
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from distcron_app import __version__
from distcron_app.jobs.middleware import AttemptResult, GetResult, JobAttempt, awaits_task
from distcron_app.jobs.sending.sent_tasks import SentTask, current_traceparent
from distcron_app.workers.attempts.error_text import exception_names
from distcron_app.workers.output.notes import write_trace_id
lazy from distcron_app.lifecycle import Finished
lazy from distcron_app.models import Run

__all__ = ["OpenTelemetryMiddleware"]

_PROPAGATOR = TraceContextTextMapPropagator()


class OpenTelemetryMiddleware:
    """Trace each attempt with the global tracer provider, and save the trace ID with the run."""

    def __init__(self, get_result: GetResult) -> None:
        self.get_result = get_result
        self.tracer = trace.get_tracer("distcron", __version__)

    def __call__(self, attempt: JobAttempt) -> AttemptResult:
        context = attempt.context
        with self.tracer.start_as_current_span(
            context.job,
            kind=trace.SpanKind.CONSUMER,
            attributes=_attributes(
                context.job,
                context.schedule_key,
                context.run_id,
                context.attempt,
                context.scheduled_at,
            ),
        ) as span:
            if span.get_span_context().trace_flags.sampled:
                write_trace_id(span.get_span_context().trace_id)
            carrier: dict[str, str] = {}
            _PROPAGATOR.inject(carrier)
            with current_traceparent.set(carrier.get("traceparent", "")):
                result = self.get_result(attempt)
            if awaits_task(self, attempt, result):
                span.set_attribute("distcron.state", "sent")
            else:
                error = result.exception
                _record(span, result, "" if error is None else exception_names(error)[0])
            return result

    @staticmethod
    def task_finished(run: Run, report: Finished) -> None:
        """Record the outcome of a Celery or Django task, as a child of the span that sent it."""
        sent = SentTask.from_result(run.result)
        key = run.schedule.key if run.schedule else run.schedule_name
        span = trace.get_tracer("distcron", __version__).start_span(
            run.job,
            _PROPAGATOR.extract({"traceparent": sent.traceparent if sent else ""}, Context()),
            kind=trace.SpanKind.CONSUMER,
            attributes=_attributes(run.job, key, run.pk, run.attempt, run.scheduled_time),
            start_time=int(run.started_at.timestamp() * 1e9),
        )
        exceptions = report.failure.exceptions if report.failure else ()
        _record(span, report, exceptions[0] if exceptions else "")
        span.end(int(report.finished_at.timestamp() * 1e9))


def _attributes(job: str, key: str, run_id: int, attempt: int, at: datetime) -> dict[str, Any]:
    return {
        "distcron.job": job,
        "distcron.schedule": key,
        "distcron.run_id": run_id,
        "distcron.attempt": attempt,
        "distcron.scheduled_at": at.isoformat(),
    }


def _record(span: trace.Span, result: AttemptResult | Finished, exception_name: str) -> None:
    span.set_attribute("distcron.state", result.state)
    if result.reason:
        span.set_attribute("distcron.reason", result.reason)
    if result.state not in ("failed", "lost"):
        return
    span.set_status(trace.StatusCode.ERROR, result.error)
    name = exception_name.removeprefix("builtins.")
    span.set_attribute("error.type", name or result.reason)
    if name:
        # Build the event here, because record_exception() would send the message and traceback
        # unmasked.
        span.add_event(
            "exception",
            {
                "exception.type": name,
                "exception.message": result.error.removeprefix(f"{name.rpartition('.')[2]}: "),
                "exception.stacktrace": result.traceback,
            },
        )
