"""The process that serves the sample data: `python -m tests.support.sample_data DIRECTORY`.

It runs a fleet with several hosts on the in-process broker and SQLite, and creates the data unless the directory
already has it. On SIGHUP, it imports the gateway's modules again and restarts only the gateway. `SampleServer` starts
and controls this process.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import linecache
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from sqlalchemy import update

from tests.support.sample_data import functions, hostile
from tests.support.sample_data.backdating import backdate_runs
from tests.support.sample_data.enormous import write_large_run
from tests.support.sample_data.realistic import create_realistic_data, poll_until
from tests.support.sample_data.server import SampleServer
from tests.support.web_ui import connect_to_ui_server
from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.fs.site_layout import SiteLayout
from warrener.messages.signing import create_keys
from warrener.model.ids import get_run_shard
from warrener.runtime.service import run_until_stopped
from warrener.targets.local import stop_all_jobs
from warrener.worker.functions.worker import load_apps
from warrener_services.control_plane.db import tables
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.store import open_store
from warrener_services.data_staging.__main__ import run as run_staging_worker
from warrener_services.gossip.__main__ import run as run_gossip
from warrener_services.job_submission.__main__ import run as run_job_worker
from warrener_services.scheduler.__main__ import run as run_scheduler

_PROGRAMS = ("bcftools", "bwa", "fetch-reference", "multiqc", "samtools")
_GATEWAY_MODULES = ("warrener_services.gateway", "warrener_plugins.provenance")

Service = Callable[[Settings], Awaitable[None]]


def _load_app(app: str) -> Any:
    return load_apps([f"{functions.__name__}:{app}"])[0].serve


def _list_workers(*, with_hostile: bool) -> Iterator[tuple[Service, dict[str, Any]]]:
    """Yield the function that runs each worker, and the settings in which the worker differs from the others."""
    for number, rack in ((1, "a1"), (2, "a1"), (3, "b4")):
        size = {"slots": 2, "cpus": 32, "memory": 128 * 2**30}
        yield run_job_worker, {"host": f"node-{number:02}", "labels": (f"rack={rack}", "ssd"), **size}
    yield run_staging_worker, {"host": "transfer-01", "slots": 8}
    yield _load_app("warehouse"), {"host": "etl-01", "slots": 8, "build": "4f2c9e1"}
    yield _load_app("imagery"), {"host": "node-02", "slots": 4, "labels": ("rack=a1", "ssd")}
    for host in ("gpu-01", "gpu-02"):
        yield _load_app("training"), {"host": host, "slots": 2, "labels": ("gpu=a100",)}
    if with_hostile:
        text = hostile.SHORT_TEXT
        yield _load_app("hostile"), {"worker": "hostile", "host": text, "labels": (f"{text}={text}",), "build": text}


def _install_programs(directory: Path) -> None:
    directory.mkdir(exist_ok=True)
    for name in _PROGRAMS:
        (directory / name).unlink(missing_ok=True)
        (directory / name).symlink_to(Path(__file__).with_name("programs.sh"))
    os.environ["PATH"] = f"{directory}{os.pathsep}{os.environ['PATH']}"
    os.environ["SAMPLE_SERVER_PID"] = str(os.getpid())


def _hide_checkout_path() -> None:
    """Make tracebacks name a plausible file, because screenshots must not show the developer's directories."""
    name, source = "/opt/pipelines/tasks.py", inspect.getsource(functions)
    linecache.cache[name] = (len(source), None, source.splitlines(keepends=True), name)
    for _, function in inspect.getmembers(functions, inspect.isfunction):
        if function.__module__ == functions.__name__:
            function.__code__ = function.__code__.replace(co_filename=name)


async def _create_data(server: SampleServer, client: AsyncClient, broker: Broker, store: Store) -> dict[str, str]:
    count = len(list(_list_workers(with_hostile=server.options.hostile)))
    await poll_until(client.list_workers, lambda workers: len(workers) >= count)
    runs = await create_realistic_data(client, broker)
    await store.transact(lambda tx: backdate_runs(tx._connection))
    await store.transact(partial(_purge, runs["deleted"]))
    if server.options.hostile:
        runs |= await hostile.create_hostile_data(client, broker)
    for size in server.options.large_runs:
        for shape in ("map", "graph"):
            runs[f"{shape}-{size}"] = await write_large_run(store, size, shape, now=datetime.now(UTC) - timedelta(8))
            runs[f"{shape}-{size}-running"] = await write_large_run(store, size, shape, "running")
    return runs


def _purge(run: str, tx: Transaction) -> None:
    """Delete a run, as the scheduler does when the retention period is over."""
    long_ago = datetime.now(UTC) - timedelta(days=89)
    tx._connection.execute(update(tables.runs).where(tables.runs.c.id == run).values(finished_at=long_ago))
    before = long_ago + timedelta(days=1)
    while rows := tx.retention.find_expired_rows(get_run_shard(run), before, 500):
        tx.retention.delete_rows(rows, before)


async def _serve(server: SampleServer) -> None:
    settings, reload = server.settings, asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reload.set)
    async with (
        open_store(settings.store_url) as store,
        open_broker(settings.broker, name="sample") as broker,
        asyncio.TaskGroup() as services,
    ):
        await store.migrate(shards=settings.shards)
        services.create_task(run_scheduler(settings))
        services.create_task(run_gossip(settings))
        for run_worker, own in _list_workers(with_hostile=server.options.hostile):
            services.create_task(run_worker(settings.model_copy(update=own)))  # type: ignore[arg-type]
        while True:
            gateway = services.create_task(import_module("warrener_services.gateway.__main__").run(server.settings))
            async with connect_to_ui_server(server.settings) as ui:
                if not server.runs_file.exists():
                    server.runs_file.write_text(json.dumps(await _create_data(server, ui.client, broker, store)))
            server.ready_file.touch()
            await reload.wait()
            reload.clear()
            gateway.cancel()
            with suppress(asyncio.CancelledError):
                await gateway
            for name in [name for name in sys.modules if name.startswith(_GATEWAY_MODULES)]:
                del sys.modules[name]


def main(directory: Path) -> int:
    """Serve until SIGTERM, and return the exit code."""
    server = SampleServer(directory)
    settings = server.settings
    settings.state.mkdir(exist_ok=True)
    create_keys(settings.keys_dir)
    _install_programs(directory / "bin")
    _hide_checkout_path()
    os.environ["LOGNAME"] = "tomas"  # The client attributes its commands to this user.
    try:
        return run_until_stopped(
            partial(_serve, server), name="sample server", stop_timeout=timedelta(seconds=20), level="warning"
        )
    finally:
        asyncio.run(stop_all_jobs(SiteLayout(settings.site, settings.site_dir).attempts_dir))


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
