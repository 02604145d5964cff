"""What a client makes of the gateway's answers."""

from __future__ import annotations

import inspect
import json
import os
import re
import traceback
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.web_server import FakeResponse, WebServer
from warrener.api.runs import RunDetailView, RunRequest, SubmittedRun
from warrener.client import address, requests, responses
from warrener.client.address import GatewayAddress
from warrener.client.async_client import AsyncClient, AsyncRun
from warrener.client.requests import HttpRequest
from warrener.client.sync_client import Client, Run
from warrener.core.errors import (
    ConflictError,
    GatewayUnavailableError,
    InvalidRequestError,
    InvalidWorkflowError,
    NotFoundError,
    OverloadedError,
    WarrenerError,
)

AT = GatewayAddress("/run/gateway.sock", "http://warrener", "/run/gateway.sock", "")
WORKFLOW = {"workflow": "w", "tasks": {"t": {"job": {"argv": ["true"]}}}}


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (404, NotFoundError), (409, ConflictError), (422, InvalidWorkflowError), (400, InvalidWorkflowError), (401, InvalidRequestError),
        (413, InvalidRequestError), (503, GatewayUnavailableError), (500, GatewayUnavailableError),
    ],
)  # fmt: skip
def test_every_status_is_an_error_with_the_gateways_own_sentence(status: int, error: type[WarrenerError]) -> None:
    with pytest.raises(error, match="because of this"):
        responses.parse_response(httpx.Response(status, json={"problems": ["because of this"]}), AT)


def test_all_problems_of_a_workflow_arrive() -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        responses.parse_response(httpx.Response(422, json={"problems": ["one", "two"]}), AT)
    assert caught.value.problems == ("one", "two")


def test_an_answer_of_something_else_is_not_taken_for_the_gateways() -> None:
    with pytest.raises(GatewayUnavailableError, match="not the gateway's"):
        responses.parse_response(httpx.Response(502, text="<html>"), AT)
    with pytest.raises(GatewayUnavailableError, match="not the gateway's"):
        responses.parse_response(httpx.Response(200, text="<html>"), AT)
    with pytest.raises(GatewayUnavailableError, match="not a gateway's"):
        responses.parse_view(RunDetailView, {"hello": 1})


def test_a_missing_gateway_is_told_with_what_to_do() -> None:
    error = responses.build_unavailable_error(AT, httpx.ConnectError("[Errno 2] No such file or directory"))
    assert "is `warrener up` running?" in str(error)
    assert "there is no such socket" in str(error)


@pytest.mark.parametrize(
    ("gateway", "why"),
    [
        ("http://127.0.0.1:1", "nothing listens there"),
        ("http://no.invalid", "there is no host of this name|name service does not answer"),
    ],
)
def test_a_missing_gateway_is_told_in_plain_words(gateway: str, why: str) -> None:
    with pytest.raises(GatewayUnavailableError) as caught, Client(gateway) as client:
        client.get_health()
    assert re.search(rf"\(.*({why}).*\); is `warrener serve gateway` running", str(caught.value))


def test_another_server_at_the_gateways_address_is_told() -> None:
    with WebServer().serve() as web:
        web.pages["/health"] = FakeResponse(b"<html>")
        with (
            pytest.raises(GatewayUnavailableError, match="another program answers there"),
            Client(web.url("")) as client,
        ):
            client.get_health()


async def test_no_frame_of_a_library_stands_in_the_traceback_of_a_missing_gateway() -> None:
    with (
        pytest.raises(GatewayUnavailableError, match="nothing listens there") as here,
        Client("http://127.0.0.1:1") as client,
    ):
        client.list_runs()
    with pytest.raises(GatewayUnavailableError, match="nothing listens there") as there:
        async with AsyncClient("http://127.0.0.1:1") as client_on_asyncio:
            await client_on_asyncio.list_runs()
    for error in (here.value, there.value):
        assert "httpx" not in "".join(traceback.format_exception(error))


def test_in_a_fleet_the_missing_gateway_is_a_program_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = httpx.ConnectError("refused")
    assert "is `warrener serve gateway` running?" in str(
        responses.build_unavailable_error(address.resolve_gateway_address("http://g:1", ""), refused)
    )
    monkeypatch.delenv("WARRENER_GATEWAY", raising=False)
    monkeypatch.setenv("WARRENER_BROKER", "amqp://rabbit/")
    assert "is `warrener serve gateway` running?" in str(
        responses.build_unavailable_error(address.resolve_gateway_address(None, ""), refused)
    )


def test_a_gateway_that_is_not_there_at_all_is_not_waited_for() -> None:
    for error, waits in ((httpx.ConnectError("refused"), False), (httpx.ReadError("reset"), True)):
        pause_s = responses.RequestRetrier(HttpRequest("GET", "/runs"), overload_timeout_s=10).next_delay_s(
            responses.build_unavailable_error(AT, error)
        )
        assert (pause_s is not None) == waits


@pytest.mark.parametrize(("lock", "waits"), [("living", True), ("dead", False), ("free", False)])
def test_a_gateway_that_has_only_just_begun_is_waited_for(lock: str, waits: bool, tmp_path: Path) -> None:
    process = {"living": str(os.getpid()), "dead": str(2**22 + 1), "free": ""}[lock]
    at = GatewayAddress("here", "http://warrener", str(tmp_path / "gateway.sock"), "")
    (tmp_path / address.UP_LOCK).write_text(process)
    error = responses.build_unavailable_error(at, httpx.ConnectError("refused"))
    pause_s = responses.RequestRetrier(
        HttpRequest("POST", "/runs", idempotent=False), overload_timeout_s=10
    ).next_delay_s(error)
    assert (pause_s is not None) == waits
    assert ("see what it says" in str(error)) == waits


def test_a_submission_has_its_key_before_the_first_try() -> None:
    make_request = requests.build_submission(WORKFLOW, owner="ada", runs=[RunRequest()])
    assert make_request.idempotent
    assert len(json.loads(make_request.body)["key"]) == 20
    other = requests.build_submission(WORKFLOW, owner="ada", runs=[RunRequest()])
    assert json.loads(other.body)["key"] != json.loads(make_request.body)["key"]
    batch = requests.build_submission(WORKFLOW, owner="ada", runs=[RunRequest(key="a"), RunRequest()])
    assert [bool(run["key"]) for run in json.loads(batch.body)["runs"]] == [True, True]


def test_what_is_not_safe_to_repeat_is_not_repeated() -> None:
    assert responses.get_retry_delays(HttpRequest("POST", "/parked/1/replay", idempotent=False)) == []
    assert len(responses.get_retry_delays(HttpRequest("GET", "/runs"))) == responses.MAX_TRIES - 1


def test_a_name_in_a_path_leads_nowhere_else() -> None:
    assert requests.build_path("runs", "..x?y", "tasks", "a%2Fb") == "/runs/..x%3Fy/tasks/a%252Fb"
    for name in ("", ".", "..", "../x", "a/b"):
        with pytest.raises(NotFoundError, match="nothing with the name"):
            requests.build_path("runs", name)


def deep(levels: int = 5_000) -> list[Any]:
    found: list[Any] = []
    for _ in range(levels):
        found = [found]
    return found


@pytest.mark.parametrize("wrong", [deep(), {1, 2}])
def test_parameters_that_json_cannot_hold_are_refused_in_a_sentence(wrong: object) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"params.*(JSON|nested deeper than 64)"):
        requests.serialize_run(requests.build_run_request({"x": wrong}))  # type: ignore[dict-item]


def test_half_a_character_in_a_parameter_is_named_by_its_place() -> None:
    with pytest.raises(InvalidWorkflowError, match=r"^params\.x: text contains half a character"):
        requests.serialize_run(requests.build_run_request({"x": "\ud800"}))


def test_letters_of_every_script_travel_as_they_are_and_half_a_character_as_its_escape() -> None:
    make_request = requests.build_submission(
        {"workflow": "w", "tasks": "\ud800"}, owner="ada", runs=[{"params": {"name": "Щука"}}]
    )
    assert isinstance(make_request.body, bytes)
    assert "Щука".encode() in make_request.body
    assert json.loads(make_request.body)["workflow"]["tasks"] == "\ud800"


def test_a_workflow_that_is_nested_too_deeply_is_refused_in_a_sentence() -> None:
    with pytest.raises(InvalidWorkflowError, match="the workflow: it is nested too deeply"):
        requests.serialize_definition({"tasks": deep(200_000)})


def test_the_runs_of_a_batch_may_be_mappings() -> None:
    make_request = requests.build_submission(
        {"workflow": "w"}, owner="ada", runs=[{"key": "a", "params": {"n": 1}}, {"key": "b"}]
    )
    assert b'"runs":[{"key":"a","params":{"n":1}},{"key":"b"}]' in make_request.body  # type: ignore[operator]
    with pytest.raises(InvalidWorkflowError, match="priority"):
        requests.build_submission({"workflow": "w"}, owner="ada", runs=[{"priority": 11}])


def test_a_wrong_priority_is_named() -> None:
    with pytest.raises(InvalidWorkflowError, match="priority"):
        requests.build_run_request({}, priority=11)


def test_the_address_comes_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_GATEWAY", "http://127.0.0.1:8080/")
    monkeypatch.setenv("WARRENER_TOKEN", "secret")
    at = address.resolve_gateway_address(None, None)
    assert (at.base_url, at.socket, at.headers) == ("http://127.0.0.1:8080", None, {"Authorization": "Bearer secret"})
    assert address.resolve_gateway_address("unix:/tmp/x.sock", "").socket == "/tmp/x.sock"
    with pytest.raises(InvalidRequestError, match="'gateway:80', no address of a gateway"):
        address.resolve_gateway_address("gateway:80", None)


@pytest.mark.parametrize(("sync", "on_loop"), [(Client, AsyncClient), (Run, AsyncRun)])
def test_both_clients_have_the_same_methods(sync: type, on_loop: type) -> None:
    def public(one: type) -> dict[str, list[str]]:
        methods = {name: method for name, method in vars(one).items() if name[0] != "_"}
        return {name: list(inspect.signature(method).parameters) for name, method in methods.items()}

    assert public(sync) == public(on_loop)


# ── a gateway that takes no more for now ────────────────────────────────────────────────────────────────────────


def too_many(retry_after: str | None) -> httpx.Response:
    headers = {} if retry_after is None else {"Retry-After": retry_after}
    return httpx.Response(429, json={"problems": ["hands full"]}, headers=headers)


@pytest.mark.parametrize(("given", "expected_s"), [("7", 7.0), (None, 2.0), ("Sat, 21 Nov 2026 13:00:00 GMT", 2.0)])
def test_a_429_says_when_to_come_again(given: str | None, expected_s: float) -> None:
    with pytest.raises(OverloadedError, match="hands full") as caught:
        responses.parse_response(too_many(given), AT)
    assert caught.value.retry_after_s == expected_s


def test_what_was_refused_for_now_is_repeated_ever_more_slowly_and_never_too_early() -> None:
    for make_request in (HttpRequest("GET", "/runs"), HttpRequest("POST", "/parked/1/replay", idempotent=False)):
        tries = responses.RequestRetrier(make_request, overload_timeout_s=1000)
        pauses = [tries.next_delay_s(OverloadedError("full", retry_after_s=2)) for _ in range(12)]
        assert all(pause is not None and 2 <= pause <= 45 for pause in pauses)
        assert pauses[-1] >= 30


def test_clients_that_were_refused_together_do_not_come_again_together() -> None:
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


def test_patience_ends() -> None:
    assert (
        responses.RequestRetrier(HttpRequest("GET", "/runs"), overload_timeout_s=1).next_delay_s(
            OverloadedError("full", retry_after_s=2)
        )
        is None
    )


def test_runs_are_named_by_their_ids_or_as_they_were_submitted() -> None:
    run = Run(Client("unix:/nowhere"), SubmittedRun(id="0123456789abcdef", key="k", new=True))
    assert requests.build_bulk_command("cancel", [run, "x"]).body == {"runs": [run.id, "x"]}
    assert requests.build_list_ends([run]).body == {"runs": [run.id]}


@pytest.mark.parametrize("given", [None, b"workflow: w", 3])
def test_what_is_no_workflow_is_refused_with_what_is_expected(given: object) -> None:
    with pytest.raises(InvalidWorkflowError, match="expected a Workflow, a mapping"):
        requests.load_definition(given)  # type: ignore[arg-type]


def test_one_state_may_stand_without_a_list() -> None:
    make_request = requests.build_list_runs(state="running", owner=None, workflow=None, before=None, limit=50)
    assert make_request.query == {"state": ["running"], "limit": 50}
