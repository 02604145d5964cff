"""`warrener admin health` is the readiness check of `warrener up`."""

from __future__ import annotations

import socket
from pathlib import Path

import httpx
import pytest

from tests.support.servers.process import ManagedProcess
from tests.support.terminal import WARRENER


@pytest.mark.slow
def test_up_is_healthy_only_when_it_accepts_and_executes_runs(tmp_path: Path) -> None:
    state = tmp_path / "state"
    up = ManagedProcess.start("up", [WARRENER, "up"], log=tmp_path / "up.log", env={"WARRENER_STATE": str(state)})
    health_socket = state / "health/up.sock"
    health = httpx.Client(transport=httpx.HTTPTransport(uds=str(health_socket)), timeout=60)

    def is_healthy() -> bool:
        with socket.socket(socket.AF_UNIX) as probe:  # httpx would leak a socket for each failed connection.
            if probe.connect_ex(str(health_socket)):
                return False
        return health.get("http://up/health").is_success

    try:
        up.wait_until(is_healthy)
        # Plain HTTP, because Warrener's client would hide an early failure by retrying.
        with httpx.Client(transport=httpx.HTTPTransport(uds=str(state / "gateway.sock")), timeout=60) as gateway:
            assert len(gateway.get("http://up/api/v1/workers").raise_for_status().json()) == 3
            workflow = {"workflow": "w", "tasks": {"t": {"argv": ["true"]}}}
            assert gateway.post("http://up/api/v1/runs", json={"workflow": workflow, "owner": "ada"}).status_code == 202
    finally:
        health.close()
        up.stop()
