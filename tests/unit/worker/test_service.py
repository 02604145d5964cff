"""A worker's own end: planned, by a signal, or because something in it ended that must not."""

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
from warrener.broker import topology
from warrener.core.kinds import TaskKind
from warrener.fs.site import SiteLayout

SITE = SiteLayout("s1", Path("/proc/nonexistent"))


async def _end_as_in_3_11_2(self: asyncio.Timeout, kind: type[BaseException] | None, *_: object) -> None:
    """End a time-out as Debian 12's Python does, which takes no notice of earlier cancellations of the task."""
    if self._timeout_handler is not None:
        self._timeout_handler.cancel()
        self._timeout_handler = None
    if self._state is not timeouts._State.EXPIRING:
        self._state = timeouts._State.EXITED
        return
    self._state = timeouts._State.EXPIRED
    if self._task.uncancel() == 0 and kind is asyncio.CancelledError:
        raise TimeoutError


def test_a_cancelled_worker_says_its_last_words_also_when_its_work_outlasts_the_grace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(asyncio.Timeout, "__aexit__", _end_as_in_3_11_2)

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
            await owner.next_heartbeat(lambda beat: beat.state == "leaving")
        assert executor.stopped

    run_in_virtual_time(main)


def test_a_worker_whose_intake_ends_by_itself_ends_too() -> None:
    async def main() -> None:
        owner = FakeScheduler()
        await owner.listen()
        instance = WorkerHarness(owner, ScriptedExecutor(), SITE)
        subscribe = instance.broker.subscribe

        async def cancelled(queues, **options):
            if topology.get_dispatch_queue("job") in queues:
                raise asyncio.CancelledError
            return await subscribe(queues, **options)

        instance.broker.subscribe = cancelled  # type: ignore[method-assign]
        with pytest.raises(ExceptionGroup) as caught:
            async with asyncio.timeout(60):
                await instance.service.run()
        assert caught.group_contains(RuntimeError, match="intake of orders ended by itself")

    run_in_virtual_time(main)


def test_what_misses_a_cancellation_does_not_hold_up_the_end_for_ever() -> None:
    async def deaf_once() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    async def main() -> None:
        owner = FakeScheduler()
        await owner.listen()
        async with asyncio.timeout(60):
            async with WorkerHarness(owner, ScriptedExecutor(), SITE) as instance:
                instance.service._instance.spawn(deaf_once())
                await asyncio.sleep(0)

    run_in_virtual_time(main)
