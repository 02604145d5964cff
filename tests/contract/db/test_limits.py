"""What every store promises of limits and their portions; see warrener/store/limits.py."""

from __future__ import annotations

import asyncio

from tests.support.databases import DAY, NOW, RUN, Open, add, run_row, task_row
from warrener.core.task_queues import Lane
from warrener.core.task_states import State
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.limits import Bucket, Charge, Hold, Holder, KeptLimit, LimitRow, Standing
from warrener.scheduling.limits import Portion


async def test_a_limit_takes_the_place_of_the_one_before(store: Store) -> None:
    first, later = LimitRow("licence", 3, "anna", "", NOW), LimitRow("licence", 5, "ben", "more", NOW + DAY)
    for row in (first, later):
        await store.transact(lambda tx, row=row: tx.limits.set(row))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.limits.all()) == [later]
    assert await store.transact(lambda tx: tx.limits.remove("licence"))
    assert not await store.transact(lambda tx: tx.limits.remove("licence"))


async def test_tasks_are_counted_by_their_limits(store: Store) -> None:
    line = "licence,tape*2@job"
    rows = [
        task_row(RUN, 0, lane=line, state=State.RUNNING, ordered_at=NOW), task_row(RUN, 1, lane=line),
        task_row(RUN, 2, lane=line, state=State.SUCCEEDED), task_row(RUN, 3),
    ]  # fmt: skip
    await add(store, *rows)
    assert (rows[0].lane, rows[0].limits) == ("job", "licence,tape*2")
    assert await store.read(lambda tx: tx.limits.standing()) == [Standing(line, True, 1), Standing(line, False, 1)]
    assert await store.read(lambda tx: tx.limits.in_flight([1])) == [Standing(line, True, 1)]
    assert not await store.read(lambda tx: tx.limits.in_flight([2]))
    assert await store.read(lambda tx: tx.limits.tasks([line], 9, in_flight=True)) == [Holder(RUN, "t0", NOW)]
    assert await store.read(lambda tx: tx.limits.tasks([line], 9, in_flight=False)) == [Holder(RUN, "t1", NOW)]
    loaded = await store.read(lambda tx: tx.tasks.in_flight([1]))
    assert [(row.lane, row.limits) for row in loaded] == [("job", "licence,tape*2")]


async def test_portions_are_kept_by_scheduler(store: Store) -> None:
    await store.transact(lambda tx: tx.limits.keep("a", {"x": Portion(2, 1, 0, 0), "y": Portion(0, 0, 3, 2)}))
    await store.transact(lambda tx: tx.limits.keep("b", {"x": Portion(1, 1, 1, 1)}))
    found = await store.read(lambda tx: tx.limits.portions(["x"]))
    assert found == {"x": {"a": Portion(2, 1, 0, 0), "b": Portion(1, 1, 1, 1)}}
    await store.transact(lambda tx: tx.limits.keep("a", {"x": Portion()}))
    assert await store.read(lambda tx: tx.limits.of("a")) == {"y": Portion(0, 0, 3, 2)}
    await store.transact(lambda tx: tx.limits.leave(["b"]))
    assert await store.read(lambda tx: tx.limits.of("a")) == {}
    assert await store.read(lambda tx: tx.limits.of("b")) == {"x": Portion(1, 1, 1, 1)}


async def test_a_scheduler_can_have_portions_of_very_many_limits(store: Store) -> None:
    portions = {f"writer:{n}": Portion(1, 1, 0, 0) for n in range(40_000)}
    for _ in range(2):
        await store.transact(lambda tx: tx.limits.keep("a", portions))
    assert len(await store.read(lambda tx: tx.limits.portions(portions))) == len(portions)


async def test_transactions_that_wait_for_their_turn_miss_no_change_of_a_portion(store: Store, opened: Open) -> None:
    def take_one(tx: Transaction) -> None:
        tx.limits.turn()
        tx.limits.keep("a", {"x": Portion(tx.limits.of("a")["x"].size + 1, 0, 0, 0)})

    await store.transact(lambda tx: tx.limits.keep("a", {"x": Portion(1, 0, 0, 0)}))
    await asyncio.gather(*(one.transact(take_one) for one in (store, opened()) for _ in range(10)))
    assert await store.read(lambda tx: tx.limits.of("a")) == {"x": Portion(21, 0, 0, 0)}


async def test_kept_limits_and_holds_come_and_go(store: Store) -> None:
    kept, hold = KeptLimit(RUN, 0, "tape", 2, 1, NOW), Hold("h", "tape", 1, "anna", "", NOW, NOW + DAY)
    await store.transact(lambda tx: tx.write(Changes(kept=[kept])))
    await store.transact(lambda tx: tx.limits.hold(hold))
    assert await store.read(lambda tx: (tx.limits.kept([1]), tx.limits.kept([2]))) == ([kept], [])
    await store.transact(lambda tx: tx.write(Changes(lapsed=[hold._replace(until=NOW)])))
    assert await store.read(lambda tx: tx.limits.holds()) == [hold], "it was renewed meanwhile"
    await store.transact(lambda tx: tx.write(Changes(given_back=[kept[:3]], lapsed=[hold])))
    assert await store.read(lambda tx: (tx.limits.kept(), tx.limits.holds())) == ([], [])


async def test_buckets_and_charges_are_replaced_and_forgotten(store: Store) -> None:
    bucket, charge = Bucket("api", 0.5, NOW, NOW + DAY), Charge(Lane("job"), "ada", "a", 1e9 + 0.25, NOW)
    for _ in range(2):
        await store.transact(lambda tx: tx.limits.keep_buckets([bucket]))
        await store.transact(lambda tx: tx.write(Changes(charges=[charge])))
    assert await store.read(lambda tx: tx.limits.buckets(["api", "other"])) == {"api": bucket}
    assert await store.read(lambda tx: (tx.limits.charges(NOW - DAY), tx.limits.charges(but="a"))) == ([charge], [])
    await store.transact(lambda tx: tx.limits.forget(NOW + 2 * DAY, NOW + DAY))
    assert await store.read(lambda tx: (tx.limits.buckets(["api"]), tx.limits.charges())) == ({}, [])


async def test_runs_are_found_by_their_key_of_concurrency(store: Store) -> None:
    rows = [
        run_row(f"k{n}", concurrency="p/x", blocked=blocked, accepted_at=NOW + n * DAY)
        for n, blocked in enumerate((False, True, None, True))
    ]
    await store.transact(lambda tx: tx.write(Changes(new_runs=[*rows, run_row()])))
    assert {run.key for run in await store.read(lambda tx: tx.runs.concurrent("p/x", 1))} == {"k0", "k1", "k2"}
    assert await store.read(lambda tx: tx.runs.open_by_owner()) == {"me": 5}


async def test_tasks_are_found_by_their_turn_and_by_their_workers(store: Store) -> None:
    ready = [task_row(RUN, n, level=5 - n) for n in range(3)]
    done = task_row(RUN, 3, state=State.SUCCEEDED, worker="a", policy='{"together":{"by":"host"}}')
    await add(store, *ready, done, task_row(RUN, 4, state=State.RUNNING, worker="a"))
    assert await store.read(lambda tx: [len(tx.tasks.ahead(row, ["job"], 9)) for row in ready]) == [2, 1, 0]
    assert await store.read(lambda tx: tx.tasks.ahead(ready[0], ["env", "job"], 9)) == [(RUN, "t2"), (RUN, "t1")]
    assert await store.read(lambda tx: tx.tasks.first_together(RUN)) == "a"
    assert [row.n for row in await store.read(lambda tx: tx.tasks.at_workers(["a"]))] == [4]
