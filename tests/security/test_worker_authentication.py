"""A message from one worker pool has no effect on another, and costs the schedulers a bounded amount."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import product
from unittest.mock import Mock

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from tests.support.worker_harness import (
    EPOCH,
    SITE,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    run_forever,
    start_fake_scheduler,
    virtual_time,
)
from warrener.broker import topology
from warrener.broker.base import BrokerDelivery, Message
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import SystemClock
from warrener.core.errors import ConflictError, FailureCause
from warrener.messages.base import MessageBody, encode
from warrener.messages.heartbeats import QueueRequest
from warrener.messages.reports import AttemptClaim, AttemptOutcome, FullLogPage, FullLogRequest, LogBatch, LogChunk
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.pools import PoolDirectory, PoolRow
from warrener_services.control_plane.worker_requests import request_reply
from warrener_services.gateway.kinds.dead_letters import build_replay_message
from warrener_services.scheduler.handlers.message_decoding import build_dead_letter
from warrener_services.scheduler.handlers.worker_authentication import is_sent_by_pool
from warrener_services.scheduler.loop.input_buffer import FairMessageBuffer, IncomingMessageBuffer
from warrener_services.scheduler.loop.worker_requests import MAX_SHARED_QUEUES, WorkerRequestHandler, list_worker_queues
from warrener_services.scheduler.state import storage_quotas
from warrener_services.scheduler.state.crashes import POISON_CRASH_COUNT
from warrener_services.scheduler.state.storage_quotas import HOURLY_QUOTAS
from warrener_services.scheduler.state.workers.pending_claims import MAX_PENDING_CLAIMS, PendingClaimBuffer

LAB = PoolRow("lab", ("physics",), user_number=3, oldest_user_number=2)
DELIVERY = BrokerDelivery("reports.0@lab", "warrener.up.lab", "0", "reports/1", b"{", "m", False, 0, None, None, {}, 0)


@pytest.fixture
def harness() -> SchedulerHarness:
    harness = SchedulerHarness()
    harness.transact(lambda tx: tx.pools.save(LAB))
    harness.advance(seconds=2)
    return harness


def wrap(body: MessageBody) -> BrokerDelivery:
    return replace(DELIVERY, kind=body.KIND, body=encode(body))


def test_only_current_users_speak_for_a_pool() -> None:
    pools = PoolDirectory([LAB, PoolRow("old", revoked_at=EPOCH)])
    users = [None, "", "scheduler", "gateway", "pool.default.1", "pool.old.1", *(f"pool.lab.{n}" for n in range(5))]

    def list_accepted(exchange: str) -> set[tuple[str, str | None]]:
        return {
            (pool, user)
            for pool, user in product(pools.rows, users)
            if is_sent_by_pool(replace(DELIVERY, exchange=exchange, user_id=user), pool, pools, "scheduler")
        }

    own = {("default", "scheduler"), ("default", "pool.default.1"), ("lab", "pool.lab.2"), ("lab", "pool.lab.3")}
    assert list_accepted("warrener.up.lab") == own
    assert list_accepted("warrener.reports") == own | {*product(["default", "lab"], ["scheduler", "gateway"])}


@pytest.mark.parametrize("name", ["victim", "default.victim", "lab.victim"])
def test_stolen_dispatch_is_useless_in_another_pool(harness: SchedulerHarness, name: str) -> None:
    victim, thief = FakeWorker("victim"), FakeWorker(name)
    harness.add_workers(victim)
    run, dispatch = harness.submit({"a": call()}), harness.last_dispatch()
    chunk = LogChunk(**dispatch.ref._asdict(), token=dispatch.token, stream="stdout", offset=0, text="forged")
    harness.deliver(harness.make_delivery(thief.heartbeat(slots=0, seq=99), queue="heartbeats.rig@lab"))
    for body in (
        LogBatch(worker=name, instance_id="b1", chunks=[chunk]),
        thief.report(dispatch),
        thief.claim(dispatch),
    ):
        harness.deliver(wrap(body))
        assert harness.get_task(run).state is TaskState.DISPATCHED
    assert harness.engine.state.fleet.get("victim").slots == victim.slots
    harness.deliver(victim.report(dispatch))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_claim_sent_before_the_dispatch_cannot_take_it(harness: SchedulerHarness) -> None:
    run, thief = harness.submit({"a": job()}), FakeWorker("lab.thief", TaskKind.JOB)
    harness.deliver(thief.claim(AttemptClaim(run=run, n=0, attempt=1)))  # It waits for the thief's heartbeat.
    harness.add_workers(FakeWorker("victim", TaskKind.JOB))
    harness.add_workers(thief)
    assert (harness.get_task(run).state, thief.grants, thief.refusals) == (TaskState.DISPATCHED, [], [])


def test_borrowed_instance_id_does_not_erase_the_crashes_of_another_pool(harness: SchedulerHarness) -> None:
    harness.add_workers(alive := FakeWorker("alive"))
    run = harness.submit({"a": job()})
    for number in range(POISON_CRASH_COUNT):
        harness.add_workers(victim := FakeWorker(f"w{number}", TaskKind.JOB, instance_id=f"i{number}"))
        harness.advance(seconds=1)
        harness.grant(victim, harness.last_dispatch())
        harness.expire_other_workers(alive)
        harness.add_workers(FakeWorker(f"lab.w{number}", instance_id=victim.instance_id))
    assert harness.get_task(run).cause == FailureCause.POISON


def test_flood_of_claims_does_not_evict_those_of_another_pool() -> None:
    buffer, claim = PendingClaimBuffer(), AttemptClaim(run="0" * 16, n=0, attempt=1)
    for name in ("victim", *(f"lab.w{n}" for n in range(MAX_PENDING_CLAIMS + 1))):
        buffer.add(FakeWorker(name).claim(claim), EPOCH)
    assert [message.worker for message in buffer.take_expired(EPOCH)] == ["lab.w0"]


def test_each_pool_has_its_own_quota_of_dead_letters(harness: SchedulerHarness) -> None:
    queues = ["reports.0@lab", "rejected@lab"] * HOURLY_QUOTAS["dead letter"] + ["reports.0"]
    harness.deliver(*(replace(DELIVERY, queue=queue, message_id=str(n)) for n, queue in enumerate(queues)))
    assert len(harness.transact(lambda tx: tx.diagnostics.list_dead_letters(9_999))) == HOURLY_QUOTAS["dead letter"] + 1


def test_replayed_dead_letter_stays_in_its_pool() -> None:
    row = build_dead_letter(replace(DELIVERY, routing_key="0@other"), "", EPOCH)
    assert build_replay_message(row, "m").routing_key == "0@lab"
    for kind in ("members/1", "wake/1", "submit/1", "heartbeat/1"):
        with pytest.raises(ConflictError):
            build_replay_message(build_dead_letter(replace(DELIVERY, kind=kind), "", EPOCH), "m")


@pytest.mark.parametrize(("limit", "size_bytes"), list(product([1, 2, 200], [1, 300_000])))
def test_message_does_not_wait_behind_backlog_of_another_pool(limit: int, size_bytes: int) -> None:
    services, flooded, quiet = (IncomingMessageBuffer(Mock(), asyncio.Event()) for _ in range(3))
    fair = FairMessageBuffer(services)
    fair.buffers |= {"flooded": flooded, "lab": quiet}
    flooded.add([replace(DELIVERY, priority=255, body=bytes(size_bytes))] * 1_000)
    assert sum(len(delivery.body) for delivery in fair.take_batch(limit)) <= 300_000
    quiet.add([DELIVERY])
    assert DELIVERY in fair.take_batch(limit)


def test_pool_gets_limited_number_of_queues_and_only_its_own(harness: SchedulerHarness) -> None:
    broker = MemoryBroker()

    async def main() -> None:
        handler = WorkerRequestHandler(broker, SystemClock(), replace(harness.config, max_workers=0), Mock())
        senders = [("lab", "victim"), *(("lab", f"lab.w{n}") for n in range(20)), ("default", "honest")]
        for number, (pool, worker) in enumerate(senders):
            apps = [f"a{number}-{n}" for n in range(64)]
            request = QueueRequest(worker=worker, instance_id="b1", task_kind=TaskKind.CALL, apps=apps)
            await handler.handle([wrap(request)], pool)

    asyncio.run(main())
    names = broker.node._queues
    assert 0 < sum(name.endswith("@lab") for name in names) <= MAX_SHARED_QUEUES
    assert ("inbox.honest.b1" in names, "inbox.victim.b1" in names) == (True, False)


@virtual_time
async def test_dispatch_is_bound_to_its_pool_and_needs_claim_after_expiry() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor(TaskKind.CALL)
    dispatch = scheduler.make_dispatch(kind=TaskKind.CALL, app="app")
    async with asyncio.timeout(60), WorkerHarness(scheduler, executor, SITE):
        for envelope in ({"to": "call.app@lab"}, {"to": "call.other"}, {"to": ""}, {"expires_at": EPOCH}):
            await scheduler.send_dispatches(dispatch, task_queue="call.app", claim=False, **envelope)
        await scheduler.refuse(await scheduler.next_claims())
    assert (executor.started, len(scheduler.get_queue("rejected"))) == ([], 3)


@virtual_time
async def test_deleted_inbox_bindings_are_restored_before_lease_expires() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE):
        await dispatch_and_grant(scheduler)
        node = scheduler.broker.node
        node._bindings[topology.INBOX_EXCHANGE].clear()
        node._routes.clear()
        for _ in range(6):
            heartbeat = await scheduler.next_heartbeat()
            if node.route(topology.INBOX_EXCHANGE, "worker.w1"):
                await scheduler.extend(heartbeat)
        assert (len(executor.started), executor.stopped) == (1, [])


@pytest.mark.parametrize(
    ("pool", "worker", "users"),
    [
        (LAB, "lab.w1", ["pool.lab.1", "pool.lab.2"]),
        (PoolRow("default"), "w1", ["scheduler", "pool.default.1"]),
        (PoolRow("default", oldest_user_number=0), "w1", ["pool.default.2", "scheduler"]),
    ],
)
async def test_only_current_users_can_answer_a_request(pool: PoolRow, worker: str, users: list[str]) -> None:
    broker, pools = MemoryBroker(), PoolDirectory([pool])
    inbox = await broker.subscribe([topology.get_inbox_queue(worker, "b1")], prefetch=1)
    request = FullLogRequest(run="0" * 16, n=0, attempt=1, worker=worker, start=0, token="t")
    reply = asyncio.create_task(request_reply(broker, "g", worker, request, FullLogPage, pools=pools, timeout_s=60))
    await inbox.receive(1)
    for number, user in enumerate(users):
        exchange, body = topology.get_upstream_exchange(pool.name), encode(FullLogPage(next=number))
        await MemoryBroker(broker.node, user=user).publish(Message(exchange, "reply.t", FullLogPage.KIND, body, "m"))
    assert (await reply).next == 1


def test_invented_workers_raise_limited_number_of_alerts(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(HOURLY_QUOTAS, "alert", 3)
    for n in range(8):
        harness.deliver(
            FakeWorker(f"lab.a{n}").heartbeat(state="disconnected", target_error="down"),
            *(FakeWorker(f"lab.{name}{n}", site=f"s{n}").heartbeat(site_dir_id=name) for name in "bc"),
        )
        harness.advance(seconds=5)
    harness.deliver(FakeWorker("honest").heartbeat(state="disconnected", target_error="down"))
    assert [alert.subject for alert in harness.alerts][3:] == ["honest"]


def test_one_token_stores_limited_logs_and_stale_reports(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(HOURLY_QUOTAS, "stale report", 3)
    monkeypatch.setitem(HOURLY_QUOTAS, "log character", 3_000)
    monkeypatch.setattr(storage_quotas, "MAX_STORED_LOG_CHARS", 2_500)
    harness.add_workers(worker := FakeWorker("w", TaskKind.JOB))
    run, grant = harness.start_job(worker)
    harness.deliver(worker.report(grant), *[worker.report(grant, AttemptOutcome.FAILED)] * 9)
    assert len(harness.list_stale_reasons(run)) == 3
    fields = {**grant.ref._asdict(), "token": grant.token, "stream": "stdout", "text": "x" * 1_000}
    logs = LogBatch(worker="w", instance_id="b1", chunks=[LogChunk(**fields, offset=n) for n in range(9)])
    _, changes = harness.transact(lambda tx: harness.engine.tick(tx, [harness.make_delivery(logs)], [], harness.now))
    assert len(changes.attempts.logs) == 3 + 2


def test_queues_that_a_pool_consumes_are_bounded_and_filled_only_by_services() -> None:
    request = QueueRequest(worker="lab.w1", instance_id="b1", task_kind=TaskKind.JOB)
    for queue in list_worker_queues(request, "lab"):
        assert queue.max_bytes
        assert queue.untrusted
        assert topology.get_upstream_exchange("lab") not in dict(queue.bindings)
