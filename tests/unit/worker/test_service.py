"""Tests for how a worker shuts down, either on cancellation or because one of its components ended unexpectedly."""

from __future__ import annotations

import asyncio
from asyncio import timeouts
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.worker_harness import (
    FakeScheduler,
    ScriptedExecutor,
    WorkerHarness,
    run_forever,
    run_in_virtual_time,
)
from warrener.fs.site_layout import SiteLayout
from warrener.model.task_kinds import TaskKind

SITE = SiteLayout("s1", Path("/proc/nonexistent"))


async def _exit_timeout_as_in_3_11_2(self: asyncio.Timeout, kind: type[BaseException] | None, *_: object) -> None:
    """Exit an `asyncio.Timeout` as Python 3.11.2 (Debian 12) does, which ignores earlier cancellations of the task."""
    if self._timeout_handler is not None:
        self._timeout_handler.cancel()
        self._timeout_handler = None
    if self._state is not timeouts._State.EXPIRING:
        self._state = timeouts._State.EXITED
        return
    self._state = timeouts._State.EXPIRED
    if self._task.uncancel() == 0 and kind is asyncio.CancelledError:
        raise TimeoutError


def test_cancelled_worker_sends_final_heartbeat_even_if_grace_period_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(asyncio.Timeout, "__aexit__", _exit_timeout_as_in_3_11_2)

    async def main() -> None:
        owner, executor = FakeScheduler(), ScriptedExecutor(TaskKind.ENV)
        await owner.listen()
        executor.actions[0] = run_forever
        instance = await WorkerHarness(owner, executor, SITE).__aenter__()
        await owner.send_dispatches(owner.make_dispatch(0, kind=TaskKind.ENV), task_queue="env")
        await owner.grant(await owner.next_claims())
        await executor.wait_until(lambda: bool(executor.started))
        instance.task.cancel()
        await asyncio.wait([instance.task])
        assert instance.task.cancelled()
        async with asyncio.timeout(60):
            await owner.next_heartbeat(lambda heartbeat: heartbeat.state == "leaving")
        assert executor.stopped

    run_in_virtual_time(main)


def test_worker_stops_if_dispatch_intake_ends_unexpectedly() -> None:
    async def main() -> None:
        owner = FakeScheduler()
        await owner.listen()
        instance = WorkerHarness(owner, ScriptedExecutor(), SITE)
        subscribe = instance.broker.subscribe

        async def cancelled(queues, **options):
            if queues[0].name == "dispatches.job":
                raise asyncio.CancelledError
            return await subscribe(queues, **options)

        instance.broker.subscribe = cancelled  # type: ignore[method-assign]
        with pytest.raises(ExceptionGroup) as caught:
            async with asyncio.timeout(60):
                await instance.service.run()
        assert caught.group_contains(RuntimeError, match="dispatch consumer stopped unexpectedly")

    run_in_virtual_time(main)


def test_task_that_swallows_cancellation_does_not_block_shutdown() -> None:
    async def swallow_first_cancellation() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    async def main() -> None:
        owner = FakeScheduler()
        await owner.listen()
        async with asyncio.timeout(60):
            async with WorkerHarness(owner, ScriptedExecutor(), SITE) as instance:
                instance.service._instance.spawn(swallow_first_cancellation())
                await asyncio.sleep(0)

    run_in_virtual_time(main)
