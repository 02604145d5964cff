"""The measure `decide`: the time of a release, without its messages. It runs on earlier commits too."""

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
from warrener.messages.heartbeats import Attributes, Heartbeat
from warrener.messages.signing import ClaimKey, Keys, OrderSigner, SubmitKey
from warrener.messages.submissions import RunRequest, Submit
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.dispatch import batches, dispatcher
from warrener_services.scheduler.handlers.submissions import on_submit
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.tick.tick import Tick

_TASKS, _WORKERS, _CLASSES = 2_000, 200, 20


async def decide(folder: Path) -> dict[str, float]:
    """Return the medians of nine releases."""
    found = {}
    async with open_store(f"sqlite:///{folder}/decide.db") as store:
        await store.migrate(shards=1)
        for name, fields in (("plain_us", lambda _: {}), ("constrained_us", _constraints)):
            if all(times := [await store.read(partial(_release_us, fields)) for _ in range(9)]):
                found[name] = round(median(times), 1)
    return found


def _constraints(n: int) -> dict[str, Any]:
    return {"requires": [f"memory >= {n % _CLASSES + 1}GiB", "cpus >= 4"], "prefer": f"rack == 'r{n % 4}'"}


def _release_us(fields: Callable[[int], dict[str, Any]], tx: Transaction) -> float:
    """Return the time for a task; 0 if this commit does not take its fields."""
    keys = Keys(SubmitKey(b"submit"), ClaimKey(b"claims"), OrderSigner(Ed25519PrivateKey.generate()))
    terms = Terms(keys, 1, timedelta(seconds=30), timedelta(seconds=60), Random(1))
    book, now = Book(epochs={0: 1}), datetime.now(UTC)
    tasks = {f"t{n}": {"call": {"function": "bench.noop"}, **fields(n)} for n in range(_TASKS)}
    message = Submit(owner="bench", workflow={"workflow": "w", "tasks": tasks}, runs=[RunRequest(key="k")])
    on_submit(Tick(book, terms, tx, now - timedelta(seconds=9)), message)
    for n in range(_WORKERS):
        has = Attributes(cores=8, memory_mib=2 ** (13 + n % 5), labels={"rack": f"r{n % 4}"})
        beat = {"worker": f"w{n}", "boot": "b", "seq": 1, "task_kind": "call", "apps": ["bench"], "site": "here"}
        book.fleet.hear(
            Heartbeat.model_validate({**beat, "host": f"h{n}", "slots": 16, "free": 16, "attributes": has}), now
        )
    gc.collect()
    with patch.object(dispatcher if hasattr(dispatcher, "send") else batches, "send", lambda *_, **__: None):
        begun_s = time.thread_time()
        dispatcher.release(Tick(book, terms, tx, now))
        seconds = time.thread_time() - begun_s
    assert not book.ready
    return seconds / _TASKS * 1e6 if book.in_flight else 0.0
