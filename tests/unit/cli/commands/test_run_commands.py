"""Tests for the requests and output of CLI commands that act on a run."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.client.requests import HttpRequest
from warrener_services.cli.__main__ import app

RUN = "d1zpmjh0g7qbnmez"


def stub_client_responses(monkeypatch: pytest.MonkeyPatch, **more: Any) -> list[HttpRequest]:
    """Make every client request return a run, and return the list that records the requests."""
    requests: list[HttpRequest] = []
    run = {"id": RUN, "workflow": "w", "owner": "me", "key": "k", "state": "running"}
    response = {**run, "accepted_at": "2026-01-01T00:00:00Z", **more}
    monkeypatch.setattr("warrener_services.cli.commands.rerun._get_latest_run", lambda _, run: SimpleNamespace(id=run))
    for check in ("_check_upload", "_check_embedded_files"):
        monkeypatch.setattr(f"warrener_services.cli.commands.rerun.{check}", lambda *_, **__: None)
    monkeypatch.setattr("warrener.client.endpoints.runs.RunApi._read_configuration", AsyncMock(return_value={}))
    monkeypatch.setattr(
        BlockingGatewayConnection, "send", AsyncMock(side_effect=lambda sent: requests.append(sent) or response)
    )
    return requests


@pytest.mark.parametrize("pending", ["", "The request is stored."])
def test_only_applied_run_command_is_reported_as_done(monkeypatch: pytest.MonkeyPatch, pending: str) -> None:
    requests = stub_client_responses(monkeypatch, pending=pending)
    done = CliRunner().invoke(app, ["pause", RUN])
    assert done.output.startswith(pending or f"{RUN} is paused")
    assert [request.path for request in requests] == [f"/runs/{RUN}/pause"]


def test_skip_can_mark_task_as_succeeded(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = stub_client_responses(monkeypatch)
    for more in ([], ["--as", "succeeded", "--output", "7"], ["--as", "failed"], ["--output", "7"]):
        CliRunner().invoke(app, ["tasks", "skip", RUN, "plot", *more])
    assert [(request.body["succeeded"], request.body["output"]) for request in requests] == [
        (False, None),
        (True, 7),
    ]


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        ([], {"tasks": []}),
        (["--from", "plot"], {"tasks": ["plot"], "skip_downstream": False}),
        (["--only", "plot"], {"tasks": ["plot"], "skip_downstream": True}),
        (["--reason", "fixed"], {"reason": "fixed"}),
    ],
)
def test_rerun_applies_to_all_given_runs(
    monkeypatch: pytest.MonkeyPatch, options: list[str], fields: dict[str, Any]
) -> None:
    requests, runs = stub_client_responses(monkeypatch, ticket="1"), [RUN, f"e{RUN[1:]}"]
    done = CliRunner().invoke(app, ["rerun", *runs, RUN, *options])
    assert (done.exit_code, done.output.count("Started run")) == (0, 2)
    assert sorted(requests.path for requests in requests) == [f"/runs/{run}/rerun" for run in runs]
    assert all(requests.body.items() >= fields.items() for requests in requests)


def test_rejected_rerun_does_not_stop_others(monkeypatch: pytest.MonkeyPatch) -> None:
    stub_client_responses(monkeypatch, ticket="1")
    done = CliRunner().invoke(app, ["rerun", "not/found", RUN])
    assert (done.exit_code, done.stdout.count("Started run"), "not/found" in done.stderr) == (2, 1, True)


@pytest.mark.parametrize("args", [["runs"], ["runs", "--limit", "5"], ["runs", "list", "--limit", "5"]])
def test_runs_group_lists_runs_by_default(monkeypatch: pytest.MonkeyPatch, args: list[str]) -> None:
    monkeypatch.setattr(BlockingGatewayConnection, "send", AsyncMock(return_value={"runs": [], "next": None}))
    assert CliRunner().invoke(app, args).stdout == "There are no runs yet.\n"
