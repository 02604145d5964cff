"""Tests for the `http` adapter for external jobs, against a real HTTP server."""

from __future__ import annotations

import json
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.contract.suites.external_adapters import ExternalAdapterTestSuite
from tests.support.external_job_harness import ExternalJobHarness
from tests.support.gateway import write_secret
from warrener.client.requests import HttpRequest
from warrener.config.settings import Settings
from warrener.external.base import ADAPTERS


class JobApiHandler(BaseHTTPRequestHandler):
    server: Any

    def do_POST(self) -> None:
        args = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.heard = self.headers
        number = self.server.keys.setdefault(self.headers["Idempotency-Key"], len(self.server.keys))
        self.server.jobs.setdefault(f"/jobs/{number}", {"state": args.get("state", "QUEUED"), "output": args})
        self.answer(self.server.status, {"job": {"id": number}, "by": self.headers["Authorization"]})

    def do_GET(self) -> None:
        self.answer(self.server.status if self.path in self.server.jobs else 404, self.server.jobs.get(self.path))

    def do_DELETE(self) -> None:
        self.answer(200 if self.server.jobs.pop(self.path, None) else 404, None)

    def answer(self, status: int, body: Any) -> None:
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


@pytest.fixture
def service() -> Iterator[Any]:
    with HTTPServer(("127.0.0.1", 0), JobApiHandler) as server:
        vars(server).update(jobs={}, keys={}, status=200)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


class TestHttpAdapter(ExternalAdapterTestSuite):
    @pytest.fixture
    def create_adapter(self, service: Any) -> Any:
        url = f"http://127.0.0.1:{service.server_port}/jobs"
        options = {"launch": url, "poll": url + "/{id}", "id_field": "job.id"}
        return lambda: ADAPTERS.load("http")(options, Settings(stage_hosts="127.0.0.1"))

    @pytest.fixture
    def short_job_args(self) -> Any:
        return {"state": "SUCCEEDED"}

    @pytest.fixture
    def long_job_args(self) -> Any:
        return {}


def make_harness(directory: Path, service: Any, **more: Any) -> ExternalJobHarness:
    url = f"http://127.0.0.1:{service.server_port}/jobs"
    return ExternalJobHarness(
        directory, "http-lab", {"launch": url, "poll": url + "/{id}", "id_field": "job.id", **more}
    )


@pytest.mark.slow
def test_job_is_launched_once_and_polled_to_completion_despite_server_errors(tmp_path: Path, service: Any) -> None:
    events_harness, service.status = make_harness(tmp_path, service), 503
    run = events_harness.submit_external({"n": "{{ 1 + 1 }}"})
    for _ in range(5):
        events_harness.launch()
        events_harness.advance_and_settle(seconds=2)
    events_harness.advance_and_settle(seconds=1)  # The scheduler reports why tasks wait.
    assert "blocked: external:http-lab down" in events_harness.explain(run)
    service.status = 200
    events_harness.advance_and_settle(seconds=10)
    events_harness.advance_and_settle()
    events_harness.launch()
    for service.status in (200, 503, 401):
        assert events_harness.poll(run) == "deferred"
    service.status, service.jobs["/jobs/0"]["state"] = 200, "SUCCEEDED"
    assert (events_harness.poll(run), events_harness.get_task(run).output, len(service.jobs)) == (
        "succeeded",
        '{"n":2}',
        1,
    )


def test_callback_completes_job_that_cannot_be_polled(tmp_path: Path, service: Any) -> None:
    events_harness = make_harness(tmp_path, service, poll="")
    run = events_harness.submit_external()
    events_harness.launch()
    assert events_harness.poll(run) == "deferred"
    gateway, _, path = service.heard["X-Warrener-Callback"].partition("/api/v1")
    assert gateway == "https://gateway"
    events_harness.client._send(HttpRequest("POST", path, body={"output": 7}))
    assert (events_harness.poll(run), events_harness.get_task(run).output) == ("succeeded", "7")


@pytest.mark.parametrize("is_gone", [False, True])
def test_cancel_deletes_job(tmp_path: Path, service: Any, is_gone: bool) -> None:
    events_harness = make_harness(tmp_path, service)
    run = events_harness.submit_external()
    assert events_harness.launch() == "0"
    if is_gone:
        service.jobs.clear()
    events_harness.send_command(run, "cancel")
    assert (events_harness.poll(run), service.jobs) == ("cancelled", {})


def test_notification_can_arrive_before_launch_returns(tmp_path: Path, service: Any) -> None:
    events_harness = make_harness(tmp_path, service)
    events_harness.client.apply({"sources": {"s": {"map": {"external": "http-lab"}}}})
    run = events_harness.submit_external()
    events_harness.client.ingest("s", ['{"id": 0, "state": "failed", "error": "spilt", "announce": "logs/0"}'])
    events_harness.advance_and_settle()
    events_harness.launch()
    assert (events_harness.get_task(run).message, events_harness.client.get("dataset/logs/0").versions) == ("spilt", 1)


def test_rejected_launch_fails_task_without_leaking_secrets(tmp_path: Path, service: Any) -> None:
    write_secret(tmp_path / "external/key", "Bearer hush")
    events_harness, service.status = make_harness(tmp_path, service, headers={"Authorization": "secret://key"}), 403
    run = events_harness.submit_external()
    events_harness.launch()
    assert events_harness.get_task(run).message == '127.0.0.1 returned HTTP 403: {"job": {"id": 0}, "by": "Bearer ***"}'


def test_private_address_is_rejected_unless_allowed(tmp_path: Path, service: Any) -> None:
    events_harness = make_harness(tmp_path, service, launch=f"http://localhost:{service.server_port}/jobs")
    run = events_harness.submit_external()
    events_harness.launch()
    assert (events_harness.get_task(run).state, service.jobs) == ("failed", {})
