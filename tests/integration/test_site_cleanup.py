"""Site cleanup: a worker asks the schedulers which runs have finished, and trusts only their signed responses."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.support.ssh import make_ssh_settings
from tests.support.waiting import wait_until
from tests.support.worker_harness import SITE, FakeScheduler, ScriptedExecutor, WorkerHarness, start_fake_scheduler
from warrener.broker.topology import get_request_queue
from warrener.core.clock import SystemClock
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import UnavailableError
from warrener.core.ids import RunId, WorkerName, new_run_id
from warrener.db.base import Store
from warrener.db.changes import ChangeSet, RunChanges
from warrener.db.rows.pools import PoolDirectory
from warrener.db.rows.runs import RunRow, WorkflowDefinitionRow
from warrener.db.store import open_store
from warrener.environments.lifecycle import get_uses_dir
from warrener.fs.cleanup_policy import SiteCleanupPolicy, select_removals
from warrener.fs.safe_io import get_filesystem_time_s
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import list_environments
from warrener.messages.control import RunCompletionRequest, RunCompletionResponse, RunCompletionStatus
from warrener.messages.signing import DispatchSigner, create_keys, read_keys
from warrener.runtime.messaging import build_inbox_message, consume_forever
from warrener.worker.host.site_cleaner import PeriodicSiteCleaner
from warrener.worker.protocol.inbox import WorkerInbox
from warrener.worker.targets import create_provider
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.loop.worker_requests import WorkerRequestHandler

NOW = SystemClock().now()
RETENTION = timedelta(milliseconds=1)


async def store_with_runs(url: str, states: dict[str, timedelta | None]) -> tuple[Store, list[RunId]]:
    store = open_store(url)
    await store.migrate(shards=4)
    runs = [
        RunRow(
            new_run_id(NOW, 1, Random(n)), 1, "me", f"k{n}", "w", "d", "{}", None, None, state, NOW,
            finished_at=None if ago is None else NOW - ago,
        )
        for n, (state, ago) in enumerate(states.items())
    ]  # fmt: skip
    definition = WorkflowDefinitionRow("d", "w", "1", '{"tasks": {}}', NOW)
    await store.apply(lambda _: (None, ChangeSet(runs=RunChanges(definitions=[definition], new=runs))))
    return store, [run.id for run in runs]


def make_cleaner(site: SiteLayout, inbox: WorkerInbox) -> PeriodicSiteCleaner:
    return PeriodicSiteCleaner(
        site,
        WorkerName("w1"),
        send_request=inbox.request_run_completions,
        rng=Random(1),
        get_retention=lambda: RETENTION,
    )


@asynccontextmanager
async def open_inbox(store: Store, keys: Path) -> AsyncIterator[WorkerInbox]:
    """Run a worker, and the part of a scheduler that answers its requests."""
    config = SchedulerConfig(read_keys(keys), 4, timedelta(seconds=30), timedelta(seconds=60), Random(1))
    scheduler = FakeScheduler()
    scheduler.signer = config.keys.signer
    worker = WorkerHarness(scheduler, ScriptedExecutor(), SITE).service
    handler = WorkerRequestHandler(scheduler.broker, store, SystemClock(), config, lambda *_: None)
    handle = partial(handler.handle, pool="default", pools=PoolDirectory())
    serving = consume_forever(scheduler.broker, [get_request_queue()], handle, rng=Random(1))
    tasks = [asyncio.create_task(serving), asyncio.create_task(worker.run())]
    try:
        yield worker.inbox
    finally:
        await cancel_and_wait(*tasks)


async def make_old_run_dir(site: SiteLayout, run: RunId) -> None:
    """Create a run directory, and wait until it is older than `RETENTION` by the file system's coarse clock."""
    directory = site.get_run_dir(run)
    directory.mkdir(parents=True)
    await wait_until(lambda: get_filesystem_time_s(site.root) - directory.stat().st_ctime > RETENTION.total_seconds())


@pytest.mark.usefixtures("wrong_clock")
async def test_directories_are_removed_when_scheduler_confirms_runs_finished(tmp_path: Path) -> None:
    site, keys = SiteLayout("s1", tmp_path / "site"), tmp_path / "keys"
    create_keys(keys)
    url = f"sqlite:///{tmp_path / 'store.db'}"
    store, (active, finished) = await store_with_runs(url, {"running": None, "succeeded": timedelta(days=1)})
    for run in (active, finished):
        await make_old_run_dir(site, run)
    async with asyncio.timeout(60), open_inbox(store, keys) as inbox:
        gone = await make_cleaner(site, inbox).clean()
        assert [item.candidate.name for item in gone] == [finished]
        assert [path.name for path in site.runs_dir.iterdir()] == [active]
        await make_old_run_dir(site, finished)
        # Another worker has just cleaned the site.
        assert await make_cleaner(site, inbox).clean() == []
        os.utime(site.root / "cleaning.lock", (0, 0))
        assert len(await make_cleaner(site, inbox).clean()) == 1
    await store.close()


async def test_forged_or_replayed_response_removes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site, others = SiteLayout("s1", tmp_path / "site"), tmp_path / "others"
    create_keys(others)
    run = new_run_id(NOW, 1, Random(1))
    site.get_run_dir(run).mkdir(parents=True)
    monkeypatch.setattr("warrener.worker.host.site_cleaner._REPLY_TIMEOUT_S", 1.0)
    scheduler = await start_fake_scheduler()

    async def send_forged_reply(signer: DispatchSigner, token: str = "") -> None:
        request = await scheduler.received[RunCompletionRequest].get()
        finished = RunCompletionStatus(run=run, finished_ago_s=10**6)
        body = RunCompletionResponse(token=token or request.token, completions=[finished])
        await scheduler.broker.publish(build_inbox_message("worker.w1", body, "1", signer=signer))

    async with WorkerHarness(scheduler, ScriptedExecutor(), SITE) as worker:
        for forging in (send_forged_reply(read_keys(others).signer), send_forged_reply(scheduler.signer, token="0ld")):
            impostor = asyncio.create_task(forging)
            with pytest.raises(UnavailableError, match="no directories were removed"):
                await make_cleaner(site, worker.service.inbox).clean()
            await impostor
    await scheduler.close()
    assert site.get_run_dir(run).exists()


@pytest.mark.usefixtures("sshd")
async def test_worker_cleans_its_remote_job_host(tmp_path: Path) -> None:
    there, keys = SiteLayout("there", tmp_path / "there"), tmp_path / "keys"
    create_keys(keys)
    ends = {"running": None, "succeeded": timedelta(days=1)}
    store, (active, finished) = await store_with_runs(f"sqlite:///{tmp_path / 'store.db'}", ends)
    unknown = new_run_id(NOW, 1, Random(7))
    for run in (active, finished, unknown):
        await make_old_run_dir(there, run)
    async with create_provider(make_ssh_settings(tmp_path)) as provider, open_inbox(store, keys) as inbox:
        worker = make_cleaner(SiteLayout("s1", tmp_path / "site"), inbox)
        gone = await worker.clean_remote(provider.open_cleaner)
    assert [item.candidate.name for item in gone] == [finished]
    assert {path.name for path in there.runs_dir.iterdir()} == {active, unknown}
    await store.close()


@pytest.mark.usefixtures("sshd")
async def test_run_retried_after_scan_keeps_its_remote_directory(tmp_path: Path) -> None:
    there, run, loop = (
        SiteLayout("there", tmp_path / "there"),
        new_run_id(NOW, 1, Random(7)),
        asyncio.get_running_loop(),
    )
    await make_old_run_dir(there, run)
    answers, retention = (
        iter([RunCompletionStatus(run=run, finished_ago_s=1000), RunCompletionStatus(run=run)]),
        SiteCleanupPolicy(older_than_s=0),
    )
    async with (
        create_provider(make_ssh_settings(tmp_path)) as provider,
        provider.open_cleaner(
            lambda _: {run: next(answers)}, lambda query: asyncio.run_coroutine_threadsafe(query, loop).result()
        ) as cleaning,
    ):
        (active,) = select_removals(await asyncio.to_thread(cleaning.scan, retention), retention, 0)
        assert (await asyncio.to_thread(cleaning.remove, [active])).removed == []
    assert there.get_run_dir(run).exists()


@pytest.mark.usefixtures("sshd")
async def test_only_runs_of_this_project_can_count_as_abandoned_on_a_remote_host(tmp_path: Path) -> None:
    there, loop = SiteLayout("there", tmp_path / "there"), asyncio.get_running_loop()
    active, archived, foreign = (new_run_id(NOW, 1, Random(n)) for n in range(3))
    for run in (active, archived, foreign):
        (uses := get_uses_dir(environment := there.environments_dir / run.encode().hex())).mkdir(parents=True)
        environment.mkdir()
        (uses / run).touch()
        os.utime(uses / run, (1, 1))
    policy = SiteCleanupPolicy(older_than_s=0)
    async with create_provider(make_ssh_settings(tmp_path)) as provider:
        for known in ([active, archived], [active]):
            async with provider.open_cleaner(
                lambda _, known=known: {run: RunCompletionStatus(run=run) for run in known},
                lambda query: asyncio.run_coroutine_threadsafe(query, loop).result(),
            ) as cleaner:
                removals = select_removals(await asyncio.to_thread(cleaner.scan, policy), policy, 0)
                await asyncio.to_thread(cleaner.remove, removals)
    assert {run for environment in list_environments(there) for run in environment.uses} == {active, foreign}
