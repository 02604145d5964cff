"""Warrener through the blocking `Client` and the CLI: `warrener up` or a fleet."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from pathlib import Path
from typing import Any

from benchmarks.orchestrators.adapters.base import SLOTS, Adapter, Shape, run_process
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ManagedProcess
from tests.support.waiting import wait_until_sync
from warrener import Client, GatewayUnavailableError

_APP = f"{__package__}.warrener_app"
_FUNCTION = "bench.increment"
# The other systems do not leave slots unused on a busy machine either.
_SETTINGS = {"WARRENER_SLOTS": str(SLOTS), "WARRENER_LOAD_THROTTLE": "false"}


def _make_call(value: object, needs: Sequence[str] = ()) -> dict[str, Any]:
    return {"call": {"function": _FUNCTION, "args": {"value": value}}, "needs": list(needs)}


def _make_call_after(*needs: str) -> dict[str, Any]:
    return _make_call("{{ tasks." + needs[0] + ".output }}", needs)


def _make_workflow(shape: Shape, size: int) -> dict[str, Any]:
    names = [f"t{n}" for n in range(size)]
    match shape:
        case "chain":
            tasks = {name: _make_call_after(names[n - 1]) if n else _make_call(0) for n, name in enumerate(names)}
        case "fan":
            middle = {name: _make_call_after("first") for name in names}
            tasks = {"first": _make_call(0), **middle, "last": _make_call_after(*names)}
        case "jobs":
            tasks = {name: {"argv": ["true"]} for name in names}
        case "job-chain":
            tasks = {name: {"argv": ["true"], "needs": [names[n - 1]] if n else []} for n, name in enumerate(names)}
    return {"workflow": shape, "defaults": {"cache": False}, "tasks": tasks}


_SINGLE_TASK = {
    "workflow": "single",
    "defaults": {"cache": False},
    "params": {"value": 0},
    "tasks": {"only": _make_call("{{ params.value }}")},
}


class ClientAdapter(Adapter):
    """Uses a server that is already running."""

    version = version("warrener")

    def __init__(self, client: Client, server_pid: int) -> None:
        self._client, self._server_pid = client, server_pid

    def get_server_pid(self) -> int:
        return self._server_pid

    def call(self, value: int) -> int:
        return int(self._client.call(_FUNCTION, value=value).result())

    def run_tasks(self, values: Sequence[int]) -> list[int]:
        # `submit` waits for each commit, as the other systems do. `call` would send many tasks in one request.
        runs = [self._client.submit(_SINGLE_TASK, params={"value": value}) for value in values]
        return [run.result()["only"] for run in runs]

    def run_workflow(self, shape: Shape, size: int) -> list[int]:
        workflow = _make_workflow(shape, size)
        outputs = self._client.submit(workflow).result()
        return [
            outputs[name]["exit_code"] if "argv" in task else outputs[name] for name, task in workflow["tasks"].items()
        ]

    def create_status_command(self) -> list[str]:
        run = self._client.submit(_SINGLE_TASK)
        run.result()
        return ["warrener", "status", run.id]


@contextmanager
def start_embedded() -> Iterator[Adapter]:
    os.environ.update(_SETTINGS, WARRENER_STATE=str(Path("state").absolute()))
    with run_process("up", "warrener", "up", "--app", _APP) as server, _connect(server) as adapter:
        yield adapter


@contextmanager
def start_fleet() -> Iterator[Adapter]:
    with LocalInstallation(Path.cwd(), keeps_jobs=False, settings=_SETTINGS) as servers, ExitStack() as stack:
        os.environ.update(servers.settings)
        for service in ("scheduler", "job_submission"):
            stack.enter_context(run_process(service, "warrener", "serve", service))
        stack.enter_context(run_process("worker", "warrener", "serve", "app", _APP))
        with (
            run_process("gateway", "warrener", "serve", "gateway") as gateway,
            _connect(gateway) as adapter,
        ):
            yield adapter


@contextmanager
def _connect(gateway: ManagedProcess) -> Iterator[Adapter]:
    # A client that is created too early would start an embedded server of its own.
    socket = Path("state/gateway.sock").absolute()
    gateway.wait_until(socket.exists)
    with Client(f"unix:{socket}") as client:
        wait_until_sync(lambda: client.get_health().store, ignore=GatewayUnavailableError)
    with Client() as client:
        yield ClientAdapter(client, gateway.pid)
