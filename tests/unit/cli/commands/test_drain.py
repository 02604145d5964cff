"""Tests that `warrener pause worker/NAME --wait` returns only when the worker is known to have no running attempts."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, cast

import pytest

from warrener.api.admin import WorkerView
from warrener_services.cli.commands import pause as draining


class ScriptedClient:
    """A client that reports the next of the given states for one worker on each call."""

    def __init__(self, *states: str) -> None:
        self.states = list(states)

    def list_workers(self) -> Sequence[WorkerView]:
        now = datetime(2026, 1, 1, tzinfo=UTC)
        state = cast("Any", self.states.pop(0))
        fields: dict[str, Any] = {"name": "job-1", "kind": "job", "site": "s", "host": "h", "slots": 2, "free": 0}
        return [WorkerView(**fields, state=state, last_heartbeat_at=now, attempts=1)]


def test_worker_without_heartbeats_does_not_count_as_drained(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(draining, "_DRAIN_POLL_S", 0)
    client = ScriptedClient("draining", "silent", "silent", "drained")
    draining._wait_until_drained(cast("Any", client), "job-1", host=False)
    assert not client.states
    output = "".join(capsys.readouterr())
    assert "job-1 has 1 running" in output
    assert output.count("job-1 is not sending heartbeats, so its attempts are unknown") == 1
