"""Runs the scheduler, the gateway and the workers in a thread of the test's process.

The services are those of `warrener up`, without the gossip service, which is the one that sends notifications. They
get their own event loop, so it makes no difference whether the test has one.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from warrener.broker.factory import open_broker
from warrener.client.gateway_address import build_gateway_address
from warrener.client.sync_client import Client
from warrener.config.settings import Settings
from warrener.config.state_directory import GATEWAY_SOCKET, create_socket_dir
from warrener.core.concurrency import get_loop_factory
from warrener.files.local_access import LocalAccess
from warrener.files.run_files import SiteFiles
from warrener.files.transfers.registry import TransferRegistry
from warrener.messages.signing import create_keys
from warrener.model.task_kinds import TaskKind
from warrener.runtime.health import OFF
from warrener.runtime.readiness import READY_CALLBACK
from warrener.targets.local import LocalTarget, stop_all_jobs
from warrener.worker.startup import get_site, get_worker_name, run_worker
from warrener_plugins.workflow_testing.definitions import STUB_APP
from warrener_plugins.workflow_testing.stubs import StubbingJobExecutor, StubbingStageExecutor, StubCallExecutor, Stubs
from warrener_services.control_plane.db.store import open_store
from warrener_services.env_setup import __main__ as env_setup
from warrener_services.gateway import __main__ as gateway
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher
from warrener_services.job_submission.on_demand import MAX_CALLS, OnDemandExecutor
from warrener_services.scheduler import __main__ as scheduler

_IS_ENGINE = ContextVar("is_engine", default=False)
_MIN_SLOTS = 4
_empty_database: list[bytes] = []
"""The content of a migrated database, once this process has made one. Copying it is much faster than migrating."""

_Service = Callable[[], Awaitable[None]]


class _IsolatedSettings(Settings):
    """Settings that ignore the environment, so that a test cannot reach the user's installation."""

    @classmethod
    def _add_environment(cls, values: dict[str, Any]) -> dict[str, Any]:
        return values


@contextmanager
def run_engine(state: Path, roots: Sequence[Path], stubs: Stubs) -> Iterator[tuple[Client, Settings]]:
    """Start the services on an empty state directory, and yield a client and their settings.

    When the context ends, the services and all jobs have stopped.

    Args:
        state: The state directory.
        roots: The directories that workflows may use, besides their own.
        stubs: The stubs that the workers call.
    """
    socket_dir = create_socket_dir()
    settings = _IsolatedSettings(
        ui_listen="off",
        state=state, broker=f"memory://{Path(socket_dir).name}", listen=f"unix:{socket_dir}/{GATEWAY_SOCKET}",
        health=OFF, shards=1, placement_strategy="greedy", stop_timeout=timedelta(seconds=1), software=(),
        stage_roots=tuple(root for root in roots if root != Path("/")), trust_workflow_directories=True,
        slots=max(_MIN_SLOTS, os.cpu_count() or 1), load_throttle=False, keep_jobs=True,
        cpus=100_000, memory="1000TiB",  # A job that is meant for a larger host must not wait for one.
    )  # fmt: skip
    started = Future[None]()
    stop = Future[None]()
    ended = Future[None]()

    def main() -> None:
        _IS_ENGINE.set(True)
        try:
            with asyncio.Runner(loop_factory=get_loop_factory()) as runner:
                runner.run(_serve(settings, stubs, started, stop))
        except BaseException as error:  # noqa: BLE001 - the test's thread raises it
            (ended if started.done() else started).set_exception(error)

    thread = threading.Thread(target=main, name="warrener-engine", daemon=True)
    with _hide_service_logs():
        thread.start()
        try:
            started.result()
            with Client(build_gateway_address(settings, None)) as client:
                yield client, settings
        finally:
            if not stop.done():
                stop.set_result(None)
            thread.join()
            stubs.files.restore()
            shutil.rmtree(socket_dir, ignore_errors=True)
            if ended.done():
                ended.result()


@contextmanager
def _hide_service_logs() -> Iterator[None]:
    """Keep the routine messages of the services out of the test's output. The test's own logging is unaffected."""

    def drop(_logger: object, level: str, event: Any) -> Any:
        if _IS_ENGINE.get() and level in ("debug", "info", "warning"):
            raise structlog.DropEvent
        return event

    processors = structlog.get_config()["processors"]
    processors.insert(0, drop)
    try:
        yield
    finally:
        with suppress(ValueError):
            processors.remove(drop)


async def _serve(settings: Settings, stubs: Stubs, started: Future[None], stop: Future[None]) -> None:
    await _create_state(settings)
    workers: list[_Service] = [
        partial(_run_job_worker, settings, stubs),
        partial(_run_stage_worker, settings, stubs),
        partial(env_setup.run, settings),
        partial(_run_call_worker, settings, stubs),
    ]
    # This connection keeps the in-process broker alive while services start and stop.
    async with open_broker(settings.broker_url, name="test"), asyncio.TaskGroup() as services:
        service_tasks = await _start(services, [partial(scheduler.run, settings), partial(gateway.run, settings)])
        async with asyncio.TaskGroup() as group:
            worker_tasks = await _start(group, workers)
            started.set_result(None)
            await asyncio.wrap_future(stop)
            for task in worker_tasks:
                task.cancel()
        for task in service_tasks:
            task.cancel()


async def _create_state(settings: Settings) -> None:
    create_keys(settings.keys_dir)
    path = Path(settings.store_url.removeprefix("sqlite:///"))
    if _empty_database:
        await asyncio.to_thread(path.write_bytes, _empty_database[0])
        return
    async with open_store(settings.store_url) as store:
        await store.migrate(shards=settings.shards)
    if not await asyncio.to_thread(Path(f"{path}-wal").exists):  # Otherwise the file is not the whole database.
        _empty_database.append(await asyncio.to_thread(path.read_bytes))


async def _start(group: asyncio.TaskGroup, services: Sequence[_Service]) -> list[asyncio.Task[None]]:
    """Start some services, and wait until all of them are ready."""

    async def run(service: _Service, ready: asyncio.Event) -> None:
        READY_CALLBACK.set(ready.set)
        await service()

    events = [asyncio.Event() for _ in services]
    tasks = [group.create_task(run(service, event)) for service, event in zip(services, events, strict=True)]
    for event in events:
        await event.wait()
    return tasks


async def _run_job_worker(settings: Settings, stubs: Stubs) -> None:
    site = get_site(settings)
    access = LocalAccess.from_settings(settings)
    urls = UrlInputFetcher(settings)
    with closing(LocalTarget(site.attempts_dir)) as target:
        host = LocalJobHost(site, access, settings.host, target.remove_trees)
        name = get_worker_name(settings, TaskKind.JOB)
        files = JobFiles(host, SiteFiles(site, gateway=settings.gateway_url), access, urls)
        executor = StubbingJobExecutor(
            stubs, target, settings.secrets_dir, site=site, worker=name, files=files, inherit_env=True
        )
        try:
            await run_worker(settings, None, executor)
        finally:
            await executor.drivers.aclose()
            await stop_all_jobs(site.attempts_dir)
            await urls.close()


async def _run_call_worker(settings: Settings, stubs: Stubs) -> None:
    stores = SiteFiles(get_site(settings), gateway=settings.gateway_url)
    on_demand = OnDemandExecutor(settings.model_copy(update={"inherit_env": True}), stores)
    try:
        settings = settings.model_copy(update={"slots": MAX_CALLS})
        await run_worker(settings, None, StubCallExecutor(stubs, on_demand), apps=(STUB_APP,))
    finally:
        await on_demand.aclose()


async def _run_stage_worker(settings: Settings, stubs: Stubs) -> None:
    async with TransferRegistry(settings) as transfers:
        await run_worker(settings, None, StubbingStageExecutor(stubs, transfers))
