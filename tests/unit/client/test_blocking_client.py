"""Tests for the blocking client, which wraps the coroutines of the asyncio client, and for the requests of both."""

from __future__ import annotations

import asyncio
import inspect
import json
import multiprocessing
import os
import pydoc
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import httpx
import pytest

from warrener.client.async_client import AsyncClient
from warrener.client.connection import BlockingGatewayConnection
from warrener.client.endpoints.runs import AsyncRun
from warrener.client.sync_client import Client, Run
from warrener.core.errors import ClientClosedError, GatewayUnavailableError, NotFoundError

RUN = "0123456789abcdef"
VIEW = {"id": RUN, "workflow": "w", "owner": "ada", "key": "k", "accepted_at": "2026-01-01T00:00:00Z"}


class FakeGateway:
    """Returns the queued responses, and then the status of a running run whose key is the request's path."""

    def __init__(self) -> None:
        self.requests: list[httpx.Request] = []
        self.responses: list[httpx.Response] = []

    def reply(self, *bodies: Any) -> None:
        self.responses += [httpx.Response(200, json=body) for body in bodies]

    def __call__(self, request: httpx.Request) -> httpx.Response:
        self.requests.append(request)
        if self.responses:
            return self.responses.pop(0)
        return httpx.Response(200, json={**VIEW, "state": "running", "key": request.url.path})


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> FakeGateway:
    gateway = FakeGateway()
    monkeypatch.setattr(httpx, "HTTPTransport", lambda **_: httpx.MockTransport(gateway))
    monkeypatch.setattr("warrener.client.responses.FIRST_DELAY_S", 0)
    return gateway


@pytest.fixture
def client(gateway: FakeGateway) -> Iterator[Client]:
    with Client("http://gateway") as client:
        yield client


@pytest.mark.parametrize(("blocking_class", "async_class"), [(Client, AsyncClient), (Run, AsyncRun)])
def test_blocking_and_async_classes_have_same_methods(blocking_class: type, async_class: type) -> None:
    def describe(cls: type) -> dict[str, tuple[Any, str]]:
        return {
            name: (inspect.signature(method).parameters, method.__doc__.splitlines()[0])
            for name, method in inspect.getmembers(cls, inspect.isfunction)
            if not name.startswith("_") and name != "create_executor"
        }

    assert describe(blocking_class) == describe(async_class)


def test_help_shows_blocking_signatures_and_docstrings() -> None:
    text = pydoc.render_doc(Client, renderer=pydoc.plaintext)
    assert "pause(self, run: 'str', *, reason: 'str' = '') -> 'RunCommandResponse'" in text
    assert "Pause a run. No new tasks start" in text
    assert "async " not in text


async def test_client_works_inside_running_event_loop(client: Client, gateway: FakeGateway) -> None:
    run = client.get_run(RUN)
    states = [("running", "1"), ("running", "1"), ("running", "2"), ("succeeded", "3")]
    gateway.reply(*({**VIEW, "state": state, "etag": etag} for state, etag in states))
    assert [status.etag for status in run.watch()] == ["1", "2", "3"]


def test_threads_get_their_own_responses(client: Client) -> None:
    with ThreadPoolExecutor(8) as pool:
        keys = [status.key for status in pool.map(client.get_status, map(str, range(100)))]
    assert keys == [f"/api/v1/runs/{n}" for n in range(100)]


def _succeeds_in_forked_process(check: Callable[[], None]) -> bool:
    process = multiprocessing.get_context("fork").Process(target=check)
    process.start()
    process.join(20)
    process.kill()
    process.join()
    return process.exitcode == 0


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
@pytest.mark.parametrize("action", ["request", "call", "close"])
def test_forked_process_uses_own_connections(monkeypatch: pytest.MonkeyPatch, action: str) -> None:
    """Two processes that share a connection read each other's responses. The thread for calls is not forked at all."""

    def create_transport(**_: object) -> httpx.MockTransport:
        problems = [f"transport of process {os.getpid()}"]
        return httpx.MockTransport(lambda _: httpx.Response(404, json={"problems": problems}))

    monkeypatch.setattr(httpx, "HTTPTransport", create_transport)
    monkeypatch.setattr(httpx, "AsyncHTTPTransport", create_transport)

    def use_client() -> None:
        with pytest.raises(NotFoundError, match=f"transport of process {os.getpid()}"):
            executor.submit("sums.add").result(10) if action == "call" else client.list_workers()

    with Client("http://gateway") as client:
        executor = client.create_executor()
        use_client()
        assert _succeeds_in_forked_process(client.close if action == "close" else use_client)
        use_client()


def test_client_is_usable_after_keyboard_interrupt(
    client: Client, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = client.get_run(RUN)
    gateway.responses.append(httpx.Response(429, json={"problems": ["overloaded"]}))
    monkeypatch.setattr("time.sleep", lambda _: signal.default_int_handler(signal.SIGINT, None))
    with pytest.raises(KeyboardInterrupt):
        run.wait()
    assert run.status().state == "running"


def test_method_that_suspends_is_reported(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BlockingGatewayConnection, "send", lambda *_: asyncio.sleep(0))
    with pytest.raises(RuntimeError, match="something other than its connection"):
        client.list_workers()


def test_closed_client_sends_nothing(client: Client) -> None:
    client.close()
    with pytest.raises(ClientClosedError):
        client.list_workers()


def test_runs_can_be_given_as_ids_or_run_objects(client: Client, gateway: FakeGateway) -> None:
    run = client.get_run(RUN)
    gateway.reply([], [])
    client.cancel_many([run, "x"])
    client.list_run_completions([run])
    assert [json.loads(request.content)["runs"] for request in gateway.requests[1:]] == [[RUN, "x"], [RUN]]


def test_state_filter_accepts_single_value(client: Client, gateway: FakeGateway) -> None:
    gateway.reply({"runs": []})
    client.list_runs(state="running")
    assert gateway.requests[0].url.query == b"state=running&limit=50"


@pytest.mark.parametrize(("name", "tries"), [("last", 1), (RUN, 2)])
@pytest.mark.parametrize("is_bulk", [False, True])
def test_cancel_of_last_is_not_repeated(
    client: Client, gateway: FakeGateway, name: str, tries: int, is_bulk: bool
) -> None:
    gateway.responses.append(httpx.Response(503, json={"problems": ["unavailable"]}))
    with suppress(GatewayUnavailableError):
        client.cancel_many([name]) if is_bulk else client.cancel(name)
    assert len(gateway.requests) == tries
