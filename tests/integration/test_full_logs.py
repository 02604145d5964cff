"""A gateway reads the whole of a long log from the worker that keeps it, over the broker."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest

from tests.support.scheduler_harness import Rig, call
from tests.support.waiting import until
from tests.support.worker_harness import Life, Owner
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import SharedClock, SystemClock
from warrener.core.errors import NotFound
from warrener.core.ids import AttemptRef, WorkerName
from warrener.fs.site import Site
from warrener.messages.reports import WholeLog
from warrener.targets.local import LocalTarget
from warrener_services.gateway import full_logs
from warrener_services.gateway.context import Gateway
from warrener_services.job_submission.executor import JobPerformer


async def everything(gateway: Gateway, worker: str, ref: AttemptRef) -> str:
    text, start = "", 0
    while start is not None:
        page = await full_logs._ask(gateway, WorkerName(worker), ref, start)
        assert isinstance(page, WholeLog)
        assert page.kept
        text += "".join(piece.text for piece in page.pieces if piece.stream == "stdout")
        start = page.next
    return text


async def test_it_is_there_while_the_job_runs_and_after_its_receipt(tmp_path: Path, monkeypatch) -> None:
    owner = Owner()
    await owner.listen()
    site = Site("s1", tmp_path)
    performer = JobPerformer(LocalTarget(site.attempts), tmp_path, site=site, worker=WorkerName("w1"))
    clock = SharedClock(SystemClock(), None)  # type: ignore[arg-type]
    gateway = Gateway(None, MemoryBroker(owner.broker.node), clock, Random(2), "gateway-1")  # type: ignore[arg-type]
    async with asyncio.timeout(100), Life(owner, performer, site, clock=SystemClock()):
        script = "echo first; while [ ! -e go ]; do sleep 0.05; done; seq 1 300000"
        order = owner.make(0, body={"argv": ["/bin/sh", "-c", script]})
        await owner.order(order)
        await owner.grant(await owner.claims())
        await owner.logs()
        assert await everything(gateway, "w1", order.ref) == "first\n"
        (site.run_folder(order.run) / "go").touch()
        await owner.receive(await owner.report())
        await until(lambda: not site.attempts.joinpath(order.ref.file_name).exists())
        assert (await everything(gateway, "w1", order.ref)).split() == ["first", *map(str, range(1, 300_001))]
        other = await full_logs._ask(gateway, WorkerName("w1"), AttemptRef(order.run, 0, 2), 0)
        assert other == WholeLog(kept=False)
        monkeypatch.setattr(full_logs, "ANSWER_S", 0.2)
        assert await full_logs._ask(gateway, WorkerName("away"), order.ref, 0) is None
    await owner.close()


def test_of_a_long_log_of_a_call_the_store_has_parts(rig: Rig) -> None:
    run = rig.submit({"a": call()})
    with pytest.raises(NotFound, match=r"jobs alone are kept whole: the store has the first and the newest part"):
        rig.do(lambda tx: full_logs._where(tx, run, "a", None))
