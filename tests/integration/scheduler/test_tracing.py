"""The scheduler's spans, as a real OpenTelemetry collector receives them."""

from __future__ import annotations

import hashlib
import logging
import socket
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest
import structlog
from structlog.testing import capture_logs

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, job, submit_run
from tests.support.servers.collector import ReceivedSpan, TraceCollector
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.trace_ids import compute_trace_id
from warrener_services.scheduler.loop import span_exporter, tracing
from warrener_services.scheduler.loop.tracing import is_tracing_requested, open_span_exporter

ENDPOINT = "OTEL_EXPORTER_OTLP_ENDPOINT"
SECOND_NS = 10**9


@pytest.fixture
def collector(tmp_path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TraceCollector]:
    server = TraceCollector(tmp_path)
    monkeypatch.setenv(ENDPOINT, server.url)
    monkeypatch.setattr(span_exporter, "_CLOSE_TIMEOUT_S", 60)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@asynccontextmanager
async def trace(harness: SchedulerHarness) -> AsyncIterator[None]:
    """Restart the scheduler with tracing, and export the spans of its ticks at the end."""
    async with open_span_exporter("scheduler-a") as exporter:
        assert exporter is not None
        harness.config = replace(harness.config, is_run_sampled=exporter.is_sampled)
        harness.crash()
        harness.deliver(*(worker.heartbeat() for worker in harness.workers.values()))
        harness.activities.clear()
        yield
        for activity in harness.activities:
            exporter.export(activity)


async def wait_for_spans(collector: TraceCollector, count: int) -> list[ReceivedSpan]:
    await wait_until(collector.list_spans, lambda spans: len(spans) >= count, ignore=KeyError)
    collector.stop()
    return collector.list_spans()


@pytest.mark.slow
async def test_run_is_one_trace_across_a_failover(
    harness: SchedulerHarness, worker: FakeWorker, collector: TraceCollector
) -> None:
    async with trace(harness):
        run = harness.submit({"a": job(retries={"count": 1, "delay": 0}) | {"argv": ["echo", "hunter2"]}})
        harness.advance(seconds=3)
        grant = harness.grant(worker, harness.last_dispatch())
        harness.advance(seconds=7)
        failure = {"cause": FailureCause.EXIT, "exit_code": 3, "message": "hunter2 is wrong", "seconds": 7}
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, **failure))
    async with trace(harness):
        harness.advance(seconds=1)
        harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch()), output="hunter2"))

    failed, succeeded, root = spans = await wait_for_spans(collector, 3)
    assert {span.trace_id for span in spans} == {hashlib.sha256(run.encode()).hexdigest()[:32]}
    assert [(span.name, span.parent_id, span.is_error) for span in spans] == [
        ("a", root.span_id, True),
        ("a", root.span_id, False),
        ("w", "", False),
    ]
    assert (root.start_ns, root.end_ns) == (failed.start_ns, succeeded.end_ns)
    assert (root.end_ns - root.start_ns, failed.end_ns - failed.start_ns) == (11 * SECOND_NS, 10 * SECOND_NS)
    assert failed.attributes.items() >= {
        "cicd.pipeline.run.id": run, "cicd.worker.name": worker.name, "error.type": "exit", "process.exit.code": "3",
        "warrener.attempt.number": "1", "warrener.attempt.queue_time_s": "3", "warrener.attempt.run_time_s": "7",
    }.items()  # fmt: skip
    assert [*dict.fromkeys(dispatch.traceparent for dispatch in harness.dispatches)] == [
        f"00-{span.trace_id}-{span.span_id}-01" for span in (failed, succeeded)
    ]
    assert "service.name: Str(warrener)" in collector.log.read_text()
    assert "hunter2" not in collector.log.read_text()


async def test_map_items_share_a_name(
    harness: SchedulerHarness, call_worker: FakeWorker, collector: TraceCollector, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_SERVICE_NAME", "lab")
    async with trace(harness):
        submit_run(harness, {"m": call(for_each=[1, 2])})
        for _ in range(3):
            harness.advance(seconds=1)
        for name in [dispatch.task_name for dispatch in harness.dispatches]:
            finish_call(harness, call_worker, name)
        harness.advance(seconds=1)

    *items, run = await wait_for_spans(collector, 3)
    assert [(item.name, item.parent_id) for item in items] == [("m", run.span_id)] * 2
    assert len({item.attributes["cicd.pipeline.task.name"] for item in items}) == 2
    assert "service.name: Str(lab)" in collector.log.read_text()


async def test_key_of_a_map_item_is_redacted(
    harness: SchedulerHarness, call_worker: FakeWorker, collector: TraceCollector
) -> None:
    async with trace(harness):
        items = {"over": ["https://example.org/a?sig=hunter2"], "key": "item"}
        submit_run(harness, {"m": call(for_each=items)})
        harness.advance(seconds=1)
        finish_call(harness, call_worker, harness.last_dispatch().task_name)
        harness.advance(seconds=1)

    item, _ = await wait_for_spans(collector, 2)
    assert item.attributes["cicd.pipeline.task.name"] == "m[https://example.org/a?***]"


async def test_sampler_selects_whole_runs_and_tells_their_jobs(
    harness: SchedulerHarness, worker: FakeWorker, collector: TraceCollector, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", "parentbased_traceidratio")
    monkeypatch.setenv("OTEL_TRACES_SAMPLER_ARG", "0.5")
    async with trace(harness):
        for _ in range(12):
            harness.deliver(worker.report(harness.start_job(worker)[1]))
    sampled = [dispatch.run for dispatch in harness.dispatches if dispatch.traceparent.endswith("-01")]
    assert 0 < len(sampled) < 12
    spans = await wait_for_spans(collector, 2 * len(sampled))
    assert [int(span.trace_id, 16) for span in spans] == [compute_trace_id(run) for run in sampled for _ in range(2)]


async def test_collector_that_hangs_blocks_neither_ticks_nor_shutdown(
    harness: SchedulerHarness, call_worker: FakeWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The export cannot end before the socket is closed, so anything that waited for it would hang."""
    monkeypatch.setattr(span_exporter, "_CLOSE_TIMEOUT_S", 0.01)
    for name, value in (("BSP_MAX_QUEUE_SIZE", 2), ("BSP_MAX_EXPORT_BATCH_SIZE", 1), ("EXPORTER_OTLP_TIMEOUT", 3_600)):
        monkeypatch.setenv(f"OTEL_{name}", str(value))
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setenv(ENDPOINT, f"http://127.0.0.1:{server.getsockname()[1]}")
        async with trace(harness):
            for _ in range(5):
                harness.submit({"a": call()})
                finish_call(harness, call_worker, "a")
        (closing,) = [thread for thread in threading.enumerate() if thread.name == "span-exporter-shutdown"]
        assert closing.daemon
        while closing.is_alive():  # Let the exporter finish, so that it does not outlive the test.
            server.settimeout(0.05)
            with suppress(TimeoutError), server.accept()[0] as connection:
                connection.recv(65_536)
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                while connection.recv(65_536):
                    pass


def test_jobs_get_no_trace_context_without_tracing(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job()})
    assert harness.last_dispatch().traceparent is None


@pytest.mark.parametrize(
    ("variables", "is_requested"),
    [
        ({}, False),
        ({ENDPOINT: "", "OTEL_SERVICE_NAME": "a"}, False),
        ({ENDPOINT: "http://a"}, True),
        ({"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://a"}, True),
        ({"OTEL_TRACES_EXPORTER": "otlp"}, True),
        ({ENDPOINT: "http://a", "OTEL_TRACES_EXPORTER": "none"}, False),
        ({ENDPOINT: "http://a", "OTEL_SDK_DISABLED": "TRUE"}, False),
    ],
)
def test_standard_variables_turn_tracing_on_and_off(variables: dict[str, str], is_requested: bool) -> None:
    assert is_tracing_requested(variables) == is_requested


@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        ({}, "pip install 'warrener[tracing]'"),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, "http/protobuf"),
        ({"OTEL_TRACES_EXPORTER": "zipkin"}, "must be `otlp` or `none`"),
    ],
)
async def test_tracing_that_cannot_work_is_a_warning(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], advice: str
) -> None:
    monkeypatch.delitem(sys.modules, span_exporter.__name__)
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)  # The extra is not installed.
    monkeypatch.setattr(tracing, "log", structlog.get_logger())
    for name, value in {ENDPOINT: "http://127.0.0.1:1", **variables}.items():
        monkeypatch.setenv(name, value)
    with capture_logs() as logs:
        async with open_span_exporter("a") as exporter:
            assert exporter is None
    assert [(entry["log_level"], advice in entry["event"]) for entry in logs] == [("warning", True)]


async def test_malformed_header_is_not_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv(ENDPOINT, "http://127.0.0.1:1")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "Authorization: Bearer hunter2")
    with caplog.at_level(logging.WARNING):
        async with open_span_exporter("a"):
            pass
    assert "OTEL_EXPORTER_OTLP_HEADERS" in caplog.text
    assert "hunter2" not in caplog.text
