"""Tests for how the client builds requests, interprets gateway responses and retries."""

from __future__ import annotations

import gc
import json
import os
import re
import traceback
import warnings
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from tests.support.web_server import FakeResponse, WebServer
from warrener.api.runs import RunDetailView, RunRequest
from warrener.client import gateway_address, requests, responses
from warrener.client.async_client import AsyncClient
from warrener.client.gateway_address import GatewayAddress
from warrener.client.requests import HttpRequest
from warrener.client.responses import ConnectError, HttpResponse
from warrener.client.sync_client import Client
from warrener.config.state_directory import SERVER_LOCK, ServerRecord
from warrener.core.errors import (
    ConflictError,
    GatewayUnavailableError,
    InvalidRequestError,
    InvalidWorkflowError,
    NotFoundError,
    OverloadedError,
    UnauthenticatedError,
    WarrenerError,
)

ADDRESS = GatewayAddress("/run/gateway.sock", "http://warrener", "/run/gateway.sock", "")
WORKFLOW = {"workflow": "w", "tasks": {"t": {"argv": ["true"]}}}


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (404, NotFoundError), (409, ConflictError), (422, InvalidWorkflowError), (400, InvalidWorkflowError),
        (401, UnauthenticatedError),
        (413, InvalidRequestError), (503, GatewayUnavailableError), (500, GatewayUnavailableError),
    ],
)  # fmt: skip
def test_error_status_raises_matching_exception_with_gateway_message(status: int, error: type[WarrenerError]) -> None:
    with pytest.raises(error, match="because of this"):
        responses.parse_response(HttpResponse(status, b'{"problems": ["because of this"]}'), ADDRESS)


def test_all_workflow_problems_are_included_in_error() -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        responses.parse_response(HttpResponse(422, b'{"problems": ["one", "two"]}'), ADDRESS)
    assert caught.value.problems == ("one", "two")


def test_response_from_other_server_is_not_mistaken_for_gateway() -> None:
    with pytest.raises(GatewayUnavailableError, match="not from a gateway"):
        responses.parse_response(HttpResponse(502, b"<html>"), ADDRESS)
    with pytest.raises(GatewayUnavailableError, match="not from a gateway"):
        responses.parse_response(HttpResponse(200, b"<html>"), ADDRESS)
    with pytest.raises(GatewayUnavailableError, match="not a valid gateway response"):
        responses.parse_view(RunDetailView, {"hello": 1})


def test_missing_socket_error_suggests_warrener_up() -> None:
    error = responses.build_unavailable_error(ADDRESS, ConnectError("[Errno 2] No such file or directory"))
    assert "is `warrener up` running?" in str(error)
    assert "there is no such socket" in str(error)


@pytest.mark.parametrize(
    ("gateway", "why"),
    [
        ("http://127.0.0.1:1", "nothing is listening at that address"),
        ("https://no.invalid", "unknown host name|DNS lookup failed"),
    ],
)
def test_connection_error_describes_cause(gateway: str, why: str) -> None:
    with pytest.raises(GatewayUnavailableError) as caught, Client(gateway) as client:
        client.get_health()
    assert re.search(rf"\(.*({why}).*\); is `warrener serve gateway` running", str(caught.value))


def test_failed_connection_leaves_no_socket_open(tmp_path: Path) -> None:
    with warnings.catch_warnings(record=True, action="always", category=ResourceWarning) as caught:
        with Client(f"unix:{tmp_path}/gateway.sock") as client, pytest.raises(GatewayUnavailableError):
            client.get_health()
        gc.collect()
    assert [
        warning.message for warning in caught if "AF_UNIX" in str(warning.message) or "family=1" in str(warning.message)
    ] == []


def test_other_server_at_gateway_address_is_reported() -> None:
    with WebServer().serve() as web:
        web.pages["/health"] = FakeResponse(b"<html>")
        with (
            pytest.raises(GatewayUnavailableError, match="the server at this address is not a gateway"),
            Client(web.url("")) as client,
        ):
            client.get_health()


async def test_connection_error_traceback_omits_http_library_frames() -> None:
    with (
        pytest.raises(GatewayUnavailableError, match="nothing is listening at that address") as here,
        Client("http://127.0.0.1:1") as client,
    ):
        client.list_runs()
    with pytest.raises(GatewayUnavailableError, match="nothing is listening at that address") as there:
        async with AsyncClient("http://127.0.0.1:1") as client_on_asyncio:
            await client_on_asyncio.list_runs()
    for error in (here.value, there.value):
        assert "transport.py" not in "".join(traceback.format_exception(error))


def test_connection_error_in_fleet_suggests_serve_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = ConnectError("refused")
    assert "is `warrener serve gateway` running?" in str(
        responses.build_unavailable_error(gateway_address.resolve_gateway_address("https://g:1", ""), refused)
    )
    monkeypatch.delenv("WARRENER_GATEWAY", raising=False)
    monkeypatch.setenv("WARRENER_BROKER", "amqp://rabbit/")
    assert "is `warrener serve gateway` running?" in str(
        responses.build_unavailable_error(gateway_address.resolve_gateway_address(None, ""), refused)
    )


def test_refused_connection_is_not_retried_but_reset_is() -> None:
    for error, waits in ((ConnectError("refused"), False), (ConnectionResetError("reset"), True)):
        delay_s = responses.RequestRetrier(HttpRequest("GET", "/runs"), overload_timeout_s=10).next_delay_s(
            responses.build_unavailable_error(ADDRESS, error)
        )
        assert (delay_s is not None) == waits


@pytest.mark.parametrize(("lock", "waits"), [("living", True), ("dead", False), ("free", False)])
def test_client_waits_for_gateway_that_is_still_starting(lock: str, waits: bool, tmp_path: Path) -> None:
    at = GatewayAddress("here", "http://warrener", str(tmp_path / "gateway.sock"), "")
    (path := tmp_path / SERVER_LOCK).touch()
    if lock != "free":
        pid = os.getpid() if lock == "living" else 2**22 + 1
        path.write_text(json.dumps(asdict(ServerRecord("up", "here", pid, "", path.stat().st_ino))))
    error = responses.build_unavailable_error(at, ConnectError("refused"))
    delay_s = responses.RequestRetrier(
        HttpRequest("POST", "/runs", idempotent=False), overload_timeout_s=10
    ).next_delay_s(error)
    assert (delay_s is not None) == waits
    assert ("check its output" in str(error)) == waits


def test_submission_gets_idempotency_key_before_first_try() -> None:
    request = requests.build_submission(WORKFLOW, owner="ada", runs=[RunRequest()])
    assert request.idempotent
    assert len(json.loads(request.body)["key"]) == 20
    other = requests.build_submission(WORKFLOW, owner="ada", runs=[RunRequest()])
    assert json.loads(other.body)["key"] != json.loads(request.body)["key"]
    batch = requests.build_submission(WORKFLOW, owner="ada", runs=[RunRequest(key="a"), RunRequest()])
    assert [bool(run["key"]) for run in json.loads(batch.body)["runs"]] == [True, True]


def test_non_idempotent_request_is_not_retried() -> None:
    assert responses.get_retry_delays(HttpRequest("POST", "/dead-letters/1/replay", idempotent=False)) == []
    assert len(responses.get_retry_delays(HttpRequest("GET", "/runs"))) == responses.MAX_TRIES - 1


def test_path_segments_are_escaped_and_cannot_traverse() -> None:
    assert requests.build_path("runs", "..x?y", "tasks", "a%2Fb") == "/runs/..x%3Fy/tasks/a%252Fb"
    for name in ("", ".", "..", "../x", "a/b"):
        with pytest.raises(NotFoundError, match="nothing with the name"):
            requests.build_path("runs", name)


@pytest.mark.parametrize("collection", ["runs", "limits"])
def test_only_run_name_with_slash_gets_hint_about_tasks(collection: str) -> None:
    with pytest.raises(NotFoundError) as raised:
        requests.build_path(collection, "a/b")
    assert ("without a task" in str(raised.value)) == (collection == "runs")


def make_nested_list(levels: int = 5_000) -> list[Any]:
    found: list[Any] = []
    for _ in range(levels):
        found = [found]
    return found


@pytest.mark.parametrize("wrong", [make_nested_list(), {1, 2}])
def test_params_that_are_not_json_serializable_are_rejected(wrong: object) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"params.*(JSON|nested more than 64 levels deep)"):
        requests.serialize_run(requests.build_run_request({"x": wrong}))  # type: ignore[dict-item]


def test_lone_surrogate_in_param_is_reported_with_its_path() -> None:
    with pytest.raises(InvalidWorkflowError, match=r"^params\.x: text contains invalid Unicode"):
        requests.serialize_run(requests.build_run_request({"x": "\ud800"}))


def test_non_ascii_text_is_sent_as_utf8_and_lone_surrogate_escaped() -> None:
    request = requests.build_submission(
        {"workflow": "w", "tasks": "\ud800"}, owner="ada", runs=[{"params": {"name": "Щука"}}]
    )
    assert isinstance(request.body, bytes)
    assert "Щука".encode() in request.body
    assert json.loads(request.body)["workflow"]["tasks"] == "\ud800"


def test_too_deeply_nested_workflow_is_rejected() -> None:
    with pytest.raises(InvalidWorkflowError, match="the workflow: nested too deeply"):
        requests.serialize_definition({"tasks": make_nested_list(200_000)})


def test_runs_in_batch_can_be_mappings() -> None:
    request = requests.build_submission(
        {"workflow": "w"}, owner="ada", runs=[{"key": "a", "params": {"n": 1}}, {"key": "b"}]
    )
    assert b'"runs":[{"key":"a","params":{"n":1}},{"key":"b"}]' in request.body  # type: ignore[operator]
    with pytest.raises(InvalidWorkflowError, match="priority"):
        requests.build_submission({"workflow": "w"}, owner="ada", runs=[{"priority": 11}])


def test_invalid_priority_is_reported() -> None:
    with pytest.raises(InvalidWorkflowError, match="priority"):
        requests.build_run_request({}, priority=11)


def test_gateway_address_is_read_from_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_GATEWAY", "http://127.0.0.1:8080/")
    monkeypatch.setenv("WARRENER_TOKEN", "secret")
    at = gateway_address.resolve_gateway_address(None, None)
    assert (at.base_url, at.socket, at.token) == ("http://127.0.0.1:8080", None, "secret")
    assert gateway_address.resolve_gateway_address("unix:/tmp/x.sock", "").socket == "/tmp/x.sock"
    with pytest.raises(InvalidRequestError, match=r"not a valid gateway address \(got 'gateway:80'\)"):
        gateway_address.resolve_gateway_address("gateway:80", None)


# ── Overloaded gateway (HTTP 429) ──


def make_429_response(retry_after: str | None) -> HttpResponse:
    return HttpResponse(429, b'{"problems": ["hands full"]}', retry_after=retry_after or "")


@pytest.mark.parametrize(("given", "expected_s"), [("7", 7.0), (None, 2.0), ("Sat, 21 Nov 2026 13:00:00 GMT", 2.0)])
def test_429_response_sets_retry_delay_from_header(given: str | None, expected_s: float) -> None:
    with pytest.raises(OverloadedError, match="hands full") as caught:
        responses.parse_response(make_429_response(given), ADDRESS)
    assert caught.value.retry_after_s == expected_s


def test_overloaded_request_backs_off_and_respects_retry_after() -> None:
    for request in (HttpRequest("GET", "/runs"), HttpRequest("POST", "/dead-letters/1/replay", idempotent=False)):
        retrier = responses.RequestRetrier(request, overload_timeout_s=1000)
        pauses = [retrier.next_delay_s(OverloadedError("full", retry_after_s=2)) for _ in range(12)]
        assert all(pause is not None and 2 <= pause <= 45 for pause in pauses)
        assert pauses[-1] >= 30


def test_overload_retry_delays_are_jittered() -> None:
    error = OverloadedError("full", retry_after_s=2)
    assert (
        len(
            {
                responses.RequestRetrier(HttpRequest("GET", "/runs"), overload_timeout_s=100).next_delay_s(error)
                for _ in range(50)
            }
        )
        > 40
    )


def test_overload_retries_stop_at_timeout() -> None:
    assert (
        responses.RequestRetrier(HttpRequest("GET", "/runs"), overload_timeout_s=1).next_delay_s(
            OverloadedError("full", retry_after_s=2)
        )
        is None
    )


@pytest.mark.parametrize("given", [None, b"workflow: w", 3])
def test_wrong_workflow_type_is_rejected_with_expected_types(given: object) -> None:
    with pytest.raises(InvalidWorkflowError, match="expected a @workflow function, a mapping"):
        requests.load_definition(given)  # type: ignore[arg-type]


def test_error_of_failed_map_names_its_first_failed_item() -> None:
    messages = {"count": "2 of its 3 items failed", "other": "timed out", "count[b]": "no input", "count[c]": "killed"}
    common = {"kind": "job", "task_queue": "job", "state": "failed", "priority": 4}
    tasks = [{"n": n, "name": name, "message": text, **common} for n, (name, text) in enumerate(messages.items())]
    run = RunDetailView.model_validate(
        {
            "id": "r1",
            "workflow": "w",
            "owner": "ada",
            "key": "k",
            "state": "failed",
            "accepted_at": "2026-01-01T00:00:00Z",
            "tasks": tasks,
        }
    )
    assert str(responses.build_run_error(run)) == "run r1, task count: 2 of its 3 items failed; task count[b]: no input"
