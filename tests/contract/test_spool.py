"""What every spool promises a worker: reports, proofs, notes and a limit that outlive it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from tests.simulation.executors import SimSpool
from tests.simulation.faults import Faults
from tests.support.worker_harness import Owner, spooled
from warrener.messages.dispatches import Limit
from warrener.messages.heartbeats import EndedLife
from warrener.worker.persistence.spool import FolderSpool, Kept, MemorySpool

Again = Callable[[], Kept]


@pytest.fixture(params=["a folder", "memory", "simulated"])
def again(request: pytest.FixtureRequest, tmp_path: Path) -> Again:
    """Open the spool of a worker, as each of its lives does."""
    if request.param == "a folder":
        return lambda: FolderSpool(tmp_path / "spool" / "w1")
    kept = MemorySpool() if request.param == "memory" else SimSpool(Random(1), Faults())
    return lambda: kept


async def test_reports_are_kept_until_they_are_dropped(again: Again) -> None:
    assert list(await again().load()) == []
    await again().put([spooled(0), spooled(1)])
    await again().put([spooled(1, "newer")])
    assert sorted(await again().load(), key=lambda one: one.report.n) == [spooled(0), spooled(1, "newer")]
    await again().drop([spooled(0).ref, spooled(7).ref])
    assert list(await again().load()) == [spooled(1, "newer")]


async def test_the_proofs_of_lives_are_kept_until_they_are_forgotten(again: Again) -> None:
    order = Owner().make(0)
    lives = [EndedLife(run=order.run, n=0, attempt=1, boot=boot, token="0" * 32) for boot in ("b1", "b2")]  # type: ignore[arg-type]
    for life in (*lives, lives[0]):
        await again().keep_life(life)
    assert sorted(await again().lives(), key=lambda life: life.boot) == lives
    await again().forget_lives([lives[0].boot])
    await again().forget_lives([lives[0].boot])
    assert list(await again().lives()) == lives[1:]


async def test_the_last_limit_is_kept(again: Again) -> None:
    assert await again().limit() is None
    for slots in (3, 2):
        await again().keep_limit(Limit(slots=slots))
    limit = await again().limit()
    assert limit is not None
    assert limit.slots == 2


async def test_notes_outlive_the_worker(again: Again) -> None:
    (await again().notes())[0:2] = b"ab"
    assert bytes((await again().notes())[0:2]) == b"ab"
