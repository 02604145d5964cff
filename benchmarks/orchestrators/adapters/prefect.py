"""Prefect with its own server on PostgreSQL. Flows run in the caller's process, and single tasks on a task worker.

Prefect reports task runs to its server afterwards. A workload therefore ends when the server has recorded all of them,
except for `latency`, which ends when the caller has the result.
"""

from __future__ import annotations

import importlib
import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.metadata import version

import httpx

from benchmarks.orchestrators.adapters.base import Adapter, Shape, run_postgresql, run_process
from tests.support.servers.process import HOST, find_free_port, is_listening

_APP = f"{__package__}.prefect_app"
_POLL_INTERVAL_S = 0.2


class PrefectAdapter(Adapter):
    """Counts the tasks that it has run, in order to wait until the server has recorded as many."""

    version = version("prefect")

    def __init__(self, api: httpx.Client) -> None:
        self._app = importlib.import_module(_APP)  # Prefect reads its settings when it is imported.
        self._api = api
        self._task_count = 0

    def call(self, value: int) -> int:
        self._task_count += 1
        return int(self._app.increment.delay(value).result())

    def run_tasks(self, values: Sequence[int]) -> list[int]:
        futures = [self._app.increment.delay(value) for value in values]
        self._wait_until_recorded(len(futures))
        return [future.result() for future in futures]

    def run_workflow(self, shape: Shape, size: int) -> list[int]:
        results: list[int] = self._app.run_flow(shape, size)
        self._wait_until_recorded(len(results))
        return results

    def create_status_command(self) -> list[str]:
        self.run_workflow("chain", 1)
        (run,) = self._api.post("/flow_runs/filter", json={"limit": 1, "sort": "START_TIME_DESC"}).json()
        return ["prefect", "flow-run", "inspect", run["id"]]

    def _wait_until_recorded(self, new_tasks: int) -> None:
        self._task_count += new_tasks
        completed = {"task_runs": {"state": {"name": {"any_": ["Completed"]}}}}  # A cache hit is named "Cached".
        while self._api.post("/task_runs/count", json=completed).json() < self._task_count:
            time.sleep(_POLL_INTERVAL_S)


@contextmanager
def start() -> Iterator[Adapter]:
    port = find_free_port()
    api_url = f"http://{HOST}:{port}/api"
    with run_postgresql() as database_url, httpx.Client(base_url=api_url, timeout=60) as api:
        os.environ.update(
            PREFECT_API_URL=api_url,
            PREFECT_LOGGING_LEVEL="WARNING",
            PREFECT_SERVER_DATABASE_CONNECTION_URL=database_url.replace("postgresql:", "postgresql+asyncpg:"),
            PREFECT_SERVER_ANALYTICS_ENABLED="false",
            PREFECT_CLOUD_ENABLE_ORCHESTRATION_TELEMETRY="false",
            DO_NOT_TRACK="1",
        )
        with run_process("server", "prefect", "server", "start", "--host", HOST, "--port", port, "--no-ui") as server:
            adapter = PrefectAdapter(api)
            server.wait_until(lambda: is_listening(port), timeout_s=180)
            with run_process("worker", sys.executable, "-c", f"import {_APP} as app; app.serve_tasks()"):
                adapter.run_tasks([0])  # Wait for the worker, so that its start does not overlap a measurement.
                yield adapter
