"""Measures the delay that Warrener adds around a Kubernetes Job, with one run at a time on `warrener up`.

The first delay lasts from the submission of a run until its Job and its Secret exist. The second lasts from the moment
when the API shows that the container has ended until the client has the run's result. An independent watch provides
the times, because the timestamps of Kubernetes have only whole seconds.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.metrics import percentile
from tests.support.kubernetes import build_config, open_cluster
from tests.support.servers.pod_images import import_warrener_image
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.status import get_container_state
from warrener_plugins.kubernetes.watch import ObjectWatch

_GOALS_S = {"before_job": 1.0, "after_pod": 2.0}
_WORKFLOW = {"workflow": "delay", "tasks": {"hello": {"shell": "echo hello"}}}


async def measure_delays(directory: Path, runs: int) -> dict[str, Any]:
    """Return the median and the 95th percentile of both delays, and of the time that the cluster needs in between."""
    with open_cluster() as cluster, cluster.create_namespace() as namespace:
        config = build_config(namespace.kubeconfig, import_warrener_image(cluster), directory)
        with Terminal.create(directory, WARRENER_TARGET_CONFIG=config).run_up("--target", "kubernetes"):
            api = KubernetesApi(str(cluster.kubeconfig), namespace=namespace.name)
            try:
                samples = await _sample(api, f"unix:{directory}/state/gateway.sock", runs)
            finally:
                await api.close()
    metrics = {f"{name}_p{p}_s": percentile([one[name] for one in samples], p) for name in samples[0] for p in (50, 95)}
    return {"runs": runs, **metrics, "met": all(metrics[f"{name}_p95_s"] <= goal for name, goal in _GOALS_S.items())}


async def _sample(api: KubernetesApi, gateway: str, runs: int) -> list[dict[str, float]]:
    seen: dict[tuple[str, str], float] = {}

    def record(kind: str, item: dict[str, Any]) -> None:
        if kind == "secrets" or "terminated" in get_container_state(item):
            seen.setdefault((kind, item["metadata"]["labels"]["warrener/run"]), time.monotonic())

    samples = []
    async with asyncio.TaskGroup() as tasks, AsyncClient(gateway) as client:
        watches = [
            tasks.create_task(ObjectWatch(api, kind, "warrener/run", partial(record, kind)).run())
            for kind in ("secrets", "pods")
        ]
        for _ in range(runs + 1):
            submitted_s = time.monotonic()
            run = await client.submit(_WORKFLOW)
            await run.result()
            finished_s = time.monotonic()
            await wait_until(partial(seen.get, ("pods", run.id)))
            created_s, ended_s = seen["secrets", run.id], seen["pods", run.id]
            samples.append(
                {
                    "before_job": created_s - submitted_s,
                    "cluster": ended_s - created_s,
                    "after_pod": finished_s - ended_s,
                }
            )
        for watch in watches:
            watch.cancel()
    return samples[1:]  # The first run includes the start of the worker.
