"""The `broker`, `rebuild` and `database` campaigns: RabbitMQ or PostgreSQL is killed, frozen, cut off or wiped."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign

RECOVERY_GOAL_S = 15.0
REBUILD_GOAL_S = 60.0
_TASKS = 500
"""The number of tasks in one run of the bulk load."""
_RUNS_OPEN = 10
_OPEN = "SELECT count(*) FROM runs WHERE finished_at IS NULL AND tasks >= $1"
_HANG_UP = (
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname = 'warrener'"
)
_DELETE_ALL = '[rabbit_amqqueue:delete(Q, false, false, <<"chaos">>) || Q <- rabbit_amqqueue:list()], ok.'


# ── the broker ───────────────────────────────────────────────────────────────────────────────────────────────────


async def inject_broker_faults(campaign: Campaign) -> None:
    """Inject a broker fault every few seconds while many thousands of tasks pass through the broker."""
    count = campaign.get_trial_count(100_000, 4_000)
    async with _submit_bulk_load(campaign, count) as volume:
        number = 0
        while not volume.done() or number < len(BROKER_FAULTS):
            await asyncio.sleep(campaign.rng.uniform(1, 4))
            fault = (BROKER_FAULTS[number:] or [campaign.rng.choice(BROKER_FAULTS)])[0]
            number += 1
            trial = campaign.begin_trial(fault.__name__.strip("_"), "broker")
            back_s = await fault(campaign)
            for kind in ("job", "call"):
                took_s = await campaign.wait_for_new_work(back_s, kind=kind)
                campaign.record_metric(
                    f"{fault.__name__.strip('_')}: recovered, s", took_s, target=kind, goal=RECOVERY_GOAL_S
                )
            campaign.end_trial(fault.__name__.strip("_"), "broker", trial, trials=0)
    campaign.end_trial("tasks during broker faults", "broker", 0, trials=count)


@asynccontextmanager
async def _submit_bulk_load(campaign: Campaign, tasks: int) -> AsyncIterator[asyncio.Task[None]]:
    """Submit large runs of calls in the background, a few at a time, up to a total of `tasks` tasks."""

    async def submit() -> None:
        for _ in range(0, tasks, _TASKS):
            while await campaign.inspector.count(_OPEN, _TASKS) not in range(_RUNS_OPEN):
                await asyncio.sleep(0.05)
            await campaign.traffic.submit(campaign.load.make_large(_TASKS))

    task = asyncio.create_task(submit())
    try:
        yield task
        await task
    finally:
        task.cancel()
        await asyncio.wait([task])


async def _kill(campaign: Campaign) -> float:
    rabbitmq = campaign.installation.rabbitmq
    await asyncio.to_thread(rabbitmq.kill)
    await asyncio.sleep(campaign.rng.uniform(0, 3))
    await asyncio.to_thread(rabbitmq.start)
    return now_s()


async def _freeze(campaign: Campaign) -> float:
    rabbitmq = campaign.installation.rabbitmq
    rabbitmq.pause()
    await asyncio.sleep(campaign.rng.uniform(2, 10 if campaign.options.short else 22))
    rabbitmq.unpause()
    return now_s()


async def _delete_queues(campaign: Campaign) -> float:
    await asyncio.to_thread(campaign.installation.rabbitmq.ctl, "eval", _DELETE_ALL)
    return now_s()


async def _wipe(campaign: Campaign) -> float:
    """Kill the broker and restart it without any of its data, as if it had lost its disk."""
    rabbitmq = campaign.installation.rabbitmq
    await asyncio.to_thread(rabbitmq.kill)
    await asyncio.to_thread(shutil.rmtree, rabbitmq.directory / "data", ignore_errors=True)
    await asyncio.to_thread(rabbitmq.start)
    return now_s()


BROKER_FAULTS: list[Callable[[Campaign], Awaitable[float]]] = [_kill, _freeze, _delete_queues, _wipe]


async def inject_broker_data_loss(campaign: Campaign) -> None:
    """Wipe a broker that holds thousands of dispatches, and measure the time until all those tasks have finished."""
    installation, target_count = campaign.installation, campaign.get_trial_count(10_000, 1_000)
    async with campaign.traffic.submit_in_background(campaign.load.generate_uniform("calls"), rate=10):
        await campaign.warm_up("call")
    await campaign.inspector.wait_for_all_runs()
    gate = installation.directory / "gate"
    async with asyncio.TaskGroup() as tasks:
        for _ in range(0, target_count, _TASKS):
            tasks.create_task(campaign.traffic.submit(campaign.load.make_large(_TASKS, gate=gate)))
    workers = [name for name in installation.processes if name.startswith("call-")]
    for name in workers:  # The scheduler keeps dispatching to the workers until it notices that they are dead.
        await asyncio.to_thread(installation.kill, name)
    gate.touch()

    async def are_dispatched() -> bool:
        return await _count_tasks(campaign, "state = 'dispatched'") >= target_count

    async def none_open() -> bool:
        return await _count_tasks(campaign, "finished_at IS NULL") == 0

    if await campaign.time_until(are_dispatched, within_s=120) is None:
        count = await _count_tasks(campaign, "state = 'dispatched'")
        campaign.record_violation(f"only {count} of {target_count} tasks were dispatched before the broker was wiped")
    trial = campaign.begin_trial("wipe", "broker", dispatches=target_count)
    back_s = await _wipe(campaign)
    for name in workers:
        await asyncio.to_thread(installation.restart, name)
    rebuilt_s = None if await campaign.time_until(none_open, within_s=150) is None else now_s() - back_s
    campaign.record_metric(
        "all tasks redispatched and done, s", rebuilt_s, target=f"{target_count} tasks", goal=REBUILD_GOAL_S
    )
    campaign.end_trial("wipe", "broker", trial, trials=target_count)


async def _count_tasks(campaign: Campaign, condition: str) -> int:
    """Return the number of tasks that meet an SQL condition, or -1 if the store is unavailable."""
    count = await campaign.inspector.count(f"SELECT count(*) FROM tasks WHERE {condition}")
    return -1 if count is None else count


# ── the database ─────────────────────────────────────────────────────────────────────────────────────────────────


async def inject_database_faults(campaign: Campaign) -> None:
    """Restart, kill, freeze or cut off the database, and check for inconsistent rows after each recovery."""
    for number in range(campaign.get_trial_count(50, 5)):
        await asyncio.sleep(campaign.rng.uniform(0.3, 1.5))
        fault = DATABASE_FAULTS[number % len(DATABASE_FAULTS)]
        name = fault.__name__.removeprefix("_db_")
        trial = campaign.begin_trial(name, "database")
        await fault(campaign)
        back_s = now_s()
        took_s = await campaign.wait_for_new_work(back_s)
        campaign.record_metric(f"{name}: recovered, s", took_s, target="database")
        for message in await campaign.inspector.find_inconsistencies():
            campaign.record_violation(f"after {name}: {message}")
        campaign.end_trial(name, "database", trial)


async def _db_kill(campaign: Campaign) -> None:
    postgresql = campaign.installation.postgresql
    await asyncio.to_thread(postgresql.kill)
    await asyncio.sleep(campaign.rng.uniform(0, 2))
    await asyncio.to_thread(postgresql.start)


async def _db_restart(campaign: Campaign) -> None:
    await asyncio.to_thread(campaign.installation.postgresql.restart)


async def _db_freeze(campaign: Campaign) -> None:
    campaign.installation.postgresql.pause()
    await asyncio.sleep(campaign.rng.uniform(1, 7))
    campaign.installation.postgresql.unpause()


async def _db_cut(campaign: Campaign) -> None:
    """Cut one or all scheduler hosts off from the database, for long enough that it aborts their transactions."""
    installation = campaign.installation
    heads = campaign.rng.choice(
        [installation.scheduler_hosts, installation.scheduler_hosts[:1], installation.scheduler_hosts[-1:]]
    )
    for head in heads:
        await asyncio.to_thread(head.block, installation.servers.address, installation.postgresql.port)
    await asyncio.sleep(campaign.rng.uniform(2, 9))
    for head in heads:
        await asyncio.to_thread(head.heal)


async def _db_hang_up(campaign: Campaign) -> None:
    """Terminate all database sessions in the middle of their work."""
    for _ in range(5):
        await campaign.inspector.fetch_rows(_HANG_UP)
        await asyncio.sleep(campaign.rng.uniform(0.05, 0.3))


DATABASE_FAULTS: list[Callable[[Campaign], Awaitable[None]]] = [
    _db_kill,
    _db_restart,
    _db_freeze,
    _db_cut,
    _db_hang_up,
]
