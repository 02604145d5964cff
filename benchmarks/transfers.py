"""Measures what it costs to upload and download a large file, in the same run as nginx with WebDAV.

The CPU time of Warrener is that of all its services, the broker and the database. The bytes through the broker and the
database include those of the run that publishes the file, and the heartbeats in the meantime.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from benchmarks.metrics import get_cpu_s, list_server_cpu_s
from tests.support.gateway import TOKEN
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.nginx import StaticNginxServer
from tests.support.servers.process import find_free_port
from tests.support.servers.proxy import FaultyProxy
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.core.errors import GatewayUnavailableError

_SERVICES = ("scheduler", "gateway", "job_submission", "data_staging")
_MAX_RATIO = 3
_MAX_MESSAGE_BYTES = 1_000_000
_WORKFLOW = "{workflow: copy, publish: out, tasks: {copy: {inputs: data, outputs: out, shell: cp data out}}}"


async def measure_transfers(directory: Path, megabytes: int) -> dict[str, Any]:
    """Return the metrics for a file of some megabytes. The disk needs room for about seven copies."""
    port = find_free_port()
    url = f"http://127.0.0.1:{port}"
    settings = {"WARRENER_LISTEN": url, "WARRENER_TOKEN": TOKEN, "WARRENER_TRUST_WORKFLOW_DIRECTORIES": "false"}
    fleet = LocalInstallation(directory, settings=settings)
    nginx = StaticNginxServer(directory / "nginx", "dav_methods PUT; client_max_body_size 0; sendfile on;")
    async with AsyncExitStack() as stack:
        await asyncio.to_thread(stack.enter_context, fleet)
        stack.callback(nginx.stop)
        nginx.start()
        assert fleet.postgresql is not None
        broker = await stack.enter_async_context(FaultyProxy(fleet.rabbitmq.port))
        database = await stack.enter_async_context(FaultyProxy(fleet.postgresql.port))
        variables = {
            "WARRENER_BROKER": fleet.rabbitmq.url.replace(f":{fleet.rabbitmq.port}/", f":{broker.port}/"),
            "WARRENER_STORE": fleet.store_url.replace(f":{fleet.postgresql.port}/", f":{database.port}/"),
            "WARRENER_GATEWAY": url,
        }
        for name in _SERVICES:
            site = {} if name == "gateway" else {"WARRENER_SITE_ROOT": f"{directory}/workers"}
            fleet.run(name, [sys.executable, "-m", f"warrener_services.{name}"], **variables, **site)
            stack.push_async_callback(asyncio.to_thread, fleet.stop, name)  # The proxies must run meanwhile.
        client = stack.enter_context(Client(url, token=TOKEN))
        await asyncio.to_thread(
            wait_until_sync, client.list_workers, lambda found: len(found) == 2, ignore=GatewayUnavailableError
        )
        # The first round loads all modules, and shows the memory that a smaller file needs.
        small = await asyncio.to_thread(_transfer, fleet, nginx, client, max(1, megabytes // 10))
        before_bytes = broker.forwarded_bytes + database.forwarded_bytes
        metrics = await asyncio.to_thread(_transfer, fleet, nginx, client, megabytes)
        message_bytes = broker.forwarded_bytes + database.forwarded_bytes - before_bytes
    nginx_s = metrics["nginx_up_cpu_s"] + metrics["nginx_down_cpu_s"]
    ratios = {}
    for name in ("curl", "client"):
        total_s = metrics[f"{name}_up_cpu_s"] + metrics[f"{name}_down_cpu_s"] - metrics["sha256_cpu_s"]
        ratios[f"{name}_ratio"] = round(total_s / max(nginx_s, 0.01), 2)
    return {
        "megabytes": megabytes,
        **metrics,
        **ratios,
        "gateway_peak_mib_at_a_tenth": small["gateway_peak_mib"],
        "broker_and_database_bytes": message_bytes,
        "met": max(ratios.values()) <= _MAX_RATIO and message_bytes < _MAX_MESSAGE_BYTES,
    }


def _transfer(fleet: LocalInstallation, nginx: StaticNginxServer, client: Client, megabytes: int) -> dict[str, float]:
    """Send files up and down in each way, and return the servers' CPU times and the gateway's peak memory."""
    metrics = {}

    def get_fleet_cpu_s() -> float:
        services_s = sum(get_cpu_s(fleet.pid(name)) for name in _SERVICES)
        return services_s + sum(seconds for _, seconds in list_server_cpu_s())

    def measure(name: str, get_total_s: Callable[[], float], action: Callable[[], object]) -> None:
        before_s = get_total_s()
        action()
        metrics[f"{name}_cpu_s"] = round(get_total_s() - before_s, 2)

    laptop = fleet.directory / "laptop"
    laptop.mkdir()
    data = laptop / "data"
    workflow = laptop / "copy.yaml"
    workflow.write_text(_WORKFLOW)
    api = fleet.settings["WARRENER_LISTEN"] + "/api/v1"
    digest = _write_random(data, megabytes)
    measure("sha256", time.thread_time, lambda: _hash(data))
    measure("nginx_up", lambda: get_cpu_s(nginx.pid), lambda: _curl("-T", data, f"{nginx.url}/data"))
    measure("nginx_down", lambda: get_cpu_s(nginx.pid), lambda: _curl(f"{nginx.url}/data"))
    (nginx.root / "data").unlink()
    measure("curl_up", get_fleet_cpu_s, lambda: _curl("-T", data, f"{api}/uploads/contents/{digest}"))
    if client.find_missing_uploads([digest]):
        raise SystemExit("the upload has not arrived, so the results would be invalid")

    _write_random(data, megabytes)
    measure("client_up", get_fleet_cpu_s, lambda: client.prepare(workflow))
    run = client.submit(workflow)
    run.result(timeout=900)
    measure("curl_down", get_fleet_cpu_s, lambda: _curl(f"{api}/runs/{run.id}/files/out"))
    measure("client_down", get_fleet_cpu_s, lambda: client.download_file(run.id, "out", laptop / "out"))
    shutil.rmtree(laptop)
    status = Path(f"/proc/{fleet.pid('gateway')}/status").read_text()
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", status)
    return metrics | {"gateway_peak_mib": round(int(peak_kib) / 1024)}


def _write_random(path: Path, megabytes: int) -> str:
    """Fill a file with new content, and return its digest."""
    block = os.urandom(1_000_000)
    with path.open("wb") as file:
        for _ in range(megabytes):
            file.write(block)
    return _hash(path)


def _hash(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _curl(*arguments: object) -> None:
    command = ["curl", "--silent", "--show-error", "--fail", "--noproxy", "*", "-H", f"Authorization: Bearer {TOKEN}"]
    subprocess.run([*command, *map(str, arguments)], stdout=subprocess.DEVNULL, check=True)
