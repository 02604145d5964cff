"""The `decide` benchmark: the CPU time of dispatching, without sending messages. It also runs on earlier commits."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from typing import Any
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from warrener.db.base import Transaction
from warrener.db.store import open_store
from warrener.messages.heartbeats import Heartbeat, HostAttributes
from warrener.messages.signing import ClaimTokenKey, DispatchSigner, SchedulerKeys, SubmissionSigningKey
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.dispatch import dispatcher
from warrener_services.scheduler.handlers.submissions import handle_submit
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.tick import Tick

_TASKS, _WORKERS, _CLASSES = 2_000, 200, 20


async def measure_dispatch_cost(directory: Path) -> dict[str, float]:
    """Return the median time per task over nine dispatch passes, for plain and for constrained tasks."""
    found = {}
    async with open_store(f"sqlite:///{directory}/decide.db") as store:
        await store.migrate(shards=1)
        for name, fields in (("plain_us", lambda _: {}), ("constrained_us", _make_constraints)):
            if all(times := [await store.read(partial(_time_dispatch_us, fields)) for _ in range(9)]):
                found[name] = round(median(times), 1)
    return found


def _make_constraints(n: int) -> dict[str, Any]:
    return {"requires": [f"memory >= {n % _CLASSES + 1}GiB", "cpus >= 4"], "prefer": f"rack == 'r{n % 4}'"}


def _time_dispatch_us(fields: Callable[[int], dict[str, Any]], tx: Transaction) -> float:
    """Return the dispatch time per task in microseconds, or 0 if this commit does not support the task's fields."""
    keys = SchedulerKeys(
        SubmissionSigningKey(b"submit"), ClaimTokenKey(b"claims"), DispatchSigner(Ed25519PrivateKey.generate())
    )
    config = SchedulerConfig(keys, 1, timedelta(seconds=30), timedelta(seconds=60), Random(1))
    state, now = SchedulerState(epochs={0: 1}), datetime.now(UTC)
    tasks = {f"t{n}": {"call": {"function": "bench.noop"}, **fields(n)} for n in range(_TASKS)}
    message = SubmitMessage(owner="bench", workflow={"workflow": "w", "tasks": tasks}, runs=[RunSubmission(key="k")])
    handle_submit(Tick(state, config, tx, now - timedelta(seconds=9)), message)
    for n in range(_WORKERS):
        attributes = HostAttributes(cores=8, memory_mib=2 ** (13 + n % 5), labels={"rack": f"r{n % 4}"})
        heartbeat = {
            "worker": f"w{n}",
            "instance_id": "b",
            "seq": 1,
            "task_kind": "call",
            "apps": ["bench"],
            "site": "here",
        }
        state.fleet.record_heartbeat(
            Heartbeat.model_validate({**heartbeat, "host": f"h{n}", "slots": 16, "free": 16, "attributes": attributes}),
            now,
        )
    gc.collect()
    with patch.object(dispatcher, "send_dispatches", lambda *_, **__: None):
        started_s = time.thread_time()
        dispatcher.dispatch_ready_tasks(Tick(state, config, tx, now))
        seconds = time.thread_time() - started_s
    assert not state.ready_queues.rows
    return seconds / _TASKS * 1e6 if state.attempts.in_flight else 0.0
