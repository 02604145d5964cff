"""Exports runs and attempts as OpenTelemetry spans. This module needs the extra `tracing`.

A span is created only after its run or attempt has ended, with the times of the past, and with IDs that are derived
from the run's ID. No span is therefore open in memory, and any scheduler can continue the trace of another.

The SDK sends the spans from its own thread. If the collector is slow or down, it drops those that exceed its queue.

Spans contain names, numbers and failure causes. They never contain parameters, outputs or error messages, any of which
may hold a secret. The `cicd.*` attributes follow https://opentelemetry.io/docs/specs/semconv/cicd/cicd-spans/.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Mapping
from datetime import datetime
from importlib.metadata import version

import structlog
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import Decision
from opentelemetry.trace import NonRecordingSpan, Span, SpanContext, StatusCode, TraceFlags, set_span_in_context

from warrener.formats.redaction import redact_for_sharing
from warrener.model.ids import AttemptRef, RunId
from warrener.model.run_states import RunState
from warrener.model.task_queues import remove_account
from warrener.model.trace_ids import compute_attempt_span_id, compute_run_span_id, compute_trace_id
from warrener_services.control_plane.db.tables import to_microseconds
from warrener_services.scheduler.tick.activity import AttemptEnding, EndedAttempt, EndedRun, TickActivity

log = structlog.get_logger(__name__)

_DEFAULT_QUEUE_SIZE = 20_000
"""The SDK's default of 2,048 spans is less than one tick can produce."""
_CLOSE_TIMEOUT_S = 3.0
_RUN_RESULTS = {RunState.SUCCEEDED: "success", RunState.FAILED: "failure", RunState.CANCELLED: "cancellation"}
_ATTEMPT_RESULTS = {
    AttemptEnding.SUCCEEDED: "success",
    AttemptEnding.FAILED: "failure",
    AttemptEnding.CANCELLED: "cancellation",
    AttemptEnding.LOST: "error",
    AttemptEnding.UNCLAIMED: "timeout",
}


class _PresetIdGenerator(IdGenerator):
    """Gives the next span the IDs that were set before it is started."""

    trace_id = span_id = 0

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id


def _hide_header_values(record: logging.LogRecord) -> bool:
    """Replace the SDK's warning about a malformed header, which quotes it. Headers usually hold an API key."""
    record.msg = "OTEL_EXPORTER_OTLP_HEADERS is malformed; write it as name=value,name=value"
    record.args = ()
    return True


class RunSpanExporter:
    """Turns the activity of committed ticks into spans, and sends them to the collector in the `OTEL_*` variables."""

    def __init__(self, scheduler: str) -> None:
        logging.getLogger("opentelemetry.util.re").addFilter(_hide_header_values)
        defaults = {
            "service.name": "warrener",
            "service.version": version("warrener"),
            "service.instance.id": scheduler,
        }
        self._ids = _PresetIdGenerator()
        # This is not the global provider, which belongs to the user's functions if they run in this process.
        self._provider = TracerProvider(
            resource=Resource.create(defaults).merge(OTELResourceDetector().detect()),
            id_generator=self._ids,
            shutdown_on_exit=False,
        )
        queue_size = None if os.environ.get("OTEL_BSP_MAX_QUEUE_SIZE") else _DEFAULT_QUEUE_SIZE
        self._provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(), max_queue_size=queue_size))
        self._tracer = self._provider.get_tracer("warrener")

    def is_sampled(self, run: RunId) -> bool:
        """Return whether `OTEL_TRACES_SAMPLER` selects a run. The standard samplers decide by the trace ID alone."""
        result = self._provider.sampler.should_sample(Context(), compute_trace_id(run), "run")
        return result.decision is Decision.RECORD_AND_SAMPLE

    def export(self, activity: TickActivity) -> None:
        """Queue a span for each run and attempt that ended in a tick. This never blocks and never raises."""
        try:
            for attempt in activity.ended_attempts:
                self._export_attempt(attempt, activity)
            for run in activity.ended_runs:
                self._export_run(run, activity)
        except Exception:
            log.exception("cannot create spans")

    async def close(self) -> None:
        """Send the queued spans, but give up after a few seconds."""
        # The SDK waits for up to 30 seconds. Unlike the threads of an executor, this one does not delay the exit.
        closing = threading.Thread(target=self._provider.shutdown, name="span-exporter-shutdown", daemon=True)
        closing.start()
        await asyncio.to_thread(closing.join, _CLOSE_TIMEOUT_S)

    def _export_run(self, ended: EndedRun, activity: TickActivity) -> None:
        run, state, started_at = ended
        if not self.is_sampled(run.id):
            return
        attributes: dict[str, str | int | float | None] = {
            "cicd.pipeline.name": run.workflow,
            "cicd.pipeline.run.id": run.id,
            "cicd.pipeline.result": _RUN_RESULTS[state],
            "warrener.project": run.project,
            "warrener.run.state": state.value,
        }
        self._ids.trace_id = compute_trace_id(run.id)
        self._ids.span_id = compute_run_span_id(run.id)
        span = self._start_span(run.workflow, Context(), attributes, min(started_at, activity.now))
        if state is RunState.FAILED:
            span.set_status(StatusCode.ERROR)
        span.end(_to_nanoseconds(activity.now))

    def _export_attempt(self, ended: EndedAttempt, activity: TickActivity) -> None:
        row, number, ending, queued_at, started_at, cause, worker, exit_code = ended
        if not self.is_sampled(row.run):
            return
        now = activity.now
        queued_at = min(queued_at or now, now)
        started_at = None if started_at is None else min(max(started_at, queued_at), now)
        has_failed = ending in (AttemptEnding.FAILED, AttemptEnding.LOST)
        attributes: dict[str, str | int | float | None] = {
            "cicd.pipeline.name": row.workflow,
            "cicd.pipeline.run.id": row.run,
            "cicd.pipeline.task.name": redact_for_sharing(row.name),  # The key of a map item can be a signed URL.
            "cicd.pipeline.task.run.result": _ATTEMPT_RESULTS[ending],
            "cicd.worker.name": worker,
            "error.type": str(cause) if has_failed and cause else None,
            "process.exit.code": exit_code,
            "warrener.queue": remove_account(row.task_queue),
            "warrener.attempt.number": number,
            "warrener.attempt.outcome": ending.value,
            "warrener.attempt.queue_time_s": ((started_at or now) - queued_at).total_seconds(),
            "warrener.attempt.run_time_s": None if started_at is None else (now - started_at).total_seconds(),
        }
        parent = NonRecordingSpan(_build_run_context(row.run))
        self._ids.span_id = compute_attempt_span_id(AttemptRef(row.run, row.n, number))
        # The items of a map share one span name, so that tracing systems can group them.
        span = self._start_span(row.name.partition("[")[0], set_span_in_context(parent), attributes, queued_at)
        if started_at is not None:
            span.add_event("started", timestamp=_to_nanoseconds(started_at))
        if has_failed:
            span.set_status(StatusCode.ERROR)
        span.end(_to_nanoseconds(now))

    def _start_span(
        self,
        name: str,
        parent: Context,
        attributes: Mapping[str, str | int | float | None],
        at: datetime,
    ) -> Span:
        known = {key: value for key, value in attributes.items() if value is not None}
        return self._tracer.start_span(name, parent, attributes=known, start_time=_to_nanoseconds(at))


def _build_run_context(run: RunId) -> SpanContext:
    flags = TraceFlags(TraceFlags.SAMPLED)
    return SpanContext(compute_trace_id(run), compute_run_span_id(run), is_remote=False, trace_flags=flags)


def _to_nanoseconds(moment: datetime) -> int:
    return to_microseconds(moment) * 1_000
