"""The client and worker from docs/reference/amqp.md, which do not import Warrener, against a real installation."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import AsyncMock

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.rabbitmq import RabbitMQNode
from warrener import Client
from warrener.model.ids import new_run_id

EXAMPLES = Path(__file__).parents[3] / "examples"
EXAMPLE_WORKFLOW = {
    "workflow": "words",
    "tasks": {
        "one": {"call": {"function": "words.count", "args": {"text": "all hares are quick"}}},
        "two": {
            "needs": ["one"],
            "call": {"function": "words.count", "args": {"text": "{{ tasks.one.output }} hares"}},
        },
        "bad": {"call": {"function": "words.none", "args": {}}},
    },
}


@pytest.fixture(scope="module")
def fleet(rabbitmq: RabbitMQNode) -> Iterator[LocalInstallation]:
    with (
        tempfile.TemporaryDirectory(prefix="warrener-amqp-") as directory,
        LocalInstallation(
            Path(directory), database="sqlite", settings={"WARRENER_BROKER": rabbitmq.create_vhost()}
        ) as fleet,
    ):
        fleet.start("scheduler", "job_submission", "gateway")
        fleet.wait_until("job_submission", lambda: '"scheduling"' in fleet.read_log("scheduler"))
        yield fleet


@pytest.mark.slow
@pytest.mark.rabbitmq
def test_plain_amqp_client_submits_run_and_receives_final_state(fleet: LocalInstallation) -> None:
    own = _own(fleet)
    result = subprocess.run(
        [sys.executable, EXAMPLES / "submit_by_amqp.py"],
        env={**os.environ, **own},
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )

    assert result.returncode == 0, result.stderr
    answer, *states = result.stdout.splitlines()
    assert "'run': " in answer
    assert states[-1] == "succeeded"


@pytest.mark.slow
@pytest.mark.rabbitmq
def test_plain_amqp_worker_executes_calls(fleet: LocalInstallation) -> None:
    socket = fleet.state / "gateway.sock"
    fleet.wait_until("gateway", socket.exists)
    fleet.run("words", [sys.executable, "-u", str(EXAMPLES / "worker_by_amqp.py")], **_own(fleet))
    with Client(f"unix:{socket}") as client:
        run = client.submit(EXAMPLE_WORKFLOW, owner="ada")
        ended = run.wait(timeout=90)
        assert (run.outputs(), fleet.read_log("words")) == ({"one": 4, "two": 2}, "")
    (bad,) = (task for task in ended.tasks if task.name == "bad")
    assert (bad.state, bad.message) == ("failed", "KeyError: 'words.none'")


@pytest.mark.slow
async def test_plain_amqp_worker_handles_grant_that_arrives_before_confirm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_BROKER", "amqp://localhost/")
    program, _, _ = (EXAMPLES / "worker_by_amqp.py").read_text().partition("\npublic = ")
    names: dict[str, Any] = {}
    exec(program, names)
    attempt = {"run": new_run_id(datetime.now(UTC), 3, Random(1)), "n": 0, "attempt": 1}
    granted = json.dumps({"instance_id": names["ME"]["instance_id"], "grants": [attempt | {"token": "t"}]})
    exchange = AsyncMock()
    worker = names["Worker"](exchange, None)

    async def answer(*_: object) -> None:
        worker.handle_reply(AsyncMock(body=granted))

    exchange.publish.side_effect = answer
    assert await worker.claim(attempt)


def _own(fleet: LocalInstallation) -> dict[str, str]:
    return {"WARRENER_KEYS": str(fleet.state / "keys"), "WARRENER_BROKER": fleet.settings["WARRENER_BROKER"]}
