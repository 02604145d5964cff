"""Tests for the requests and output of CLI commands that act on a run."""

from __future__ import annotations

from typing import Any

import pytest
from typer.testing import CliRunner

from warrener.client.requests import HttpRequest
from warrener.client.sync_client import Client
from warrener_services.cli.__main__ import app

RUN = "d1zpmjh0g7qbnmez"


def answering(monkeypatch: pytest.MonkeyPatch, **more: Any) -> list[HttpRequest]:
    """Make every client request return a run, and return the list that records the requests."""
    request: list[HttpRequest] = []
    run = {"id": RUN, "workflow": "w", "owner": "me", "key": "k", "state": "running"}
    answer = {**run, "accepted_at": "2026-01-01T00:00:00Z", **more}
    monkeypatch.setattr(Client, "_send", lambda _, make_request: request.append(make_request) or answer)
    return request


@pytest.mark.parametrize("pending", ["", "The request is stored."])
def test_only_applied_run_command_is_reported_as_done(monkeypatch: pytest.MonkeyPatch, pending: str) -> None:
    request = answering(monkeypatch, pending=pending)
    done = CliRunner().invoke(app, ["pause", RUN])
    assert done.output.startswith(pending or f"{RUN} begins nothing new")
    assert [make_request.path for make_request in request] == [f"/runs/{RUN}/pause"]


def test_skip_can_mark_task_as_succeeded(monkeypatch: pytest.MonkeyPatch) -> None:
    request = answering(monkeypatch)
    for more in ([], ["--as", "succeeded", "--output", "7"], ["--as", "failed"], ["--output", "7"]):
        CliRunner().invoke(app, ["skip", RUN, "plot", *more])
    assert [(make_request.body["succeeded"], make_request.body["output"]) for make_request in request] == [
        (False, None),
        (True, 7),
    ]
