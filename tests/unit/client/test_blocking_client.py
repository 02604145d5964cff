"""Tests for the blocking client, which wraps the coroutines of the asyncio client, and for the requests of both."""

from __future__ import annotations

import asyncio
import inspect
import json
import pydoc
import signal
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from warrener.client.async_client import AsyncClient
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.client.endpoints.runs import AsyncRun
from warrener.client.responses import HttpResponse
from warrener.client.sync_client import Client, Run
from warrener.core.errors import ClientClosedError, GatewayUnavailableError

RUN = "0123456789abcdef"
VIEW = {"id": RUN, "workflow": "w", "owner": "ada", "key": "k", "accepted_at": "2026-01-01T00:00:00Z"}


class FakeGateway:
    """Returns the queued responses, and then the status of a running run."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, bytes]] = []
        self.responses: list[HttpResponse] = []

    def reply(self, *bodies: Any) -> None:
        self.responses += [HttpResponse(200, json.dumps(body).encode()) for body in bodies]

    async def __call__(self, method: str, target: str, body: bytes, timeout_s: float, _headers) -> HttpResponse:
        self.requests.append((target, body))
        if self.responses:
            return self.responses.pop(0)
        return HttpResponse(200, json.dumps({**VIEW, "state": "running"}).encode())


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> FakeGateway:
    gateway = FakeGateway()
    monkeypatch.setattr(BlockingGatewayConnection, "request", gateway)
    monkeypatch.setattr("warrener.client.responses.FIRST_DELAY_S", 0)
    return gateway


@pytest.fixture
def client(gateway: FakeGateway) -> Iterator[Client]:
    with Client("https://gateway") as client:
        yield client


@pytest.mark.parametrize(("blocking_class", "async_class"), [(Client, AsyncClient), (Run, AsyncRun)])
def test_blocking_and_async_classes_have_same_methods(blocking_class: type, async_class: type) -> None:
    def describe(cls: type) -> dict[str, tuple[Any, str]]:
        return {
            name: (inspect.signature(method).parameters, method.__doc__.splitlines()[0])
            for name, method in inspect.getmembers(cls, inspect.isfunction)
            if not name.startswith("_")
        }

    assert describe(blocking_class) == describe(async_class)


def test_help_shows_blocking_signatures_and_docstrings() -> None:
    text = pydoc.render_doc(Client, renderer=pydoc.plaintext)
    assert "cancel(self, run: str, *, reason: str = ) -> RunView" in text.replace(
        "'", ""
    )  # Python 3.15 unquotes types.
    assert "Request the cancellation of a run." in text
    assert "async " not in text


async def test_client_works_inside_running_event_loop(client: Client, gateway: FakeGateway) -> None:
    run = client.get_run(RUN)
    states = [("running", "1"), ("running", "1"), ("running", "2"), ("succeeded", "3")]
    gateway.reply(*({**VIEW, "state": state, "etag": etag} for state, etag in states))
    assert [status.etag for status in run.watch()] == ["1", "2", "3"]


def test_client_is_usable_after_keyboard_interrupt(
    client: Client, gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = client.get_run(RUN)
    gateway.responses.append(HttpResponse(429, b'{"problems": ["overloaded"]}'))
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
    gateway.reply([])
    client.cancel_many([run, "x"])
    assert [json.loads(body)["runs"] for _, body in gateway.requests[1:]] == [[RUN, "x"]]


def test_state_filter_accepts_single_value(client: Client, gateway: FakeGateway) -> None:
    gateway.reply({"runs": []})
    client.list_runs(state="running")
    assert gateway.requests == [("/api/v1/runs?state=running&limit=50", b"")]


@pytest.mark.parametrize(("name", "tries"), [("last", 1), (RUN, 2)])
@pytest.mark.parametrize("is_bulk", [False, True])
def test_cancel_of_last_is_not_repeated(
    client: Client, gateway: FakeGateway, name: str, tries: int, is_bulk: bool
) -> None:
    gateway.responses.append(HttpResponse(503, b'{"problems": ["unavailable"]}'))
    with suppress(GatewayUnavailableError):
        client.cancel_many([name]) if is_bulk else client.cancel(name)
    assert len(gateway.requests) == tries
