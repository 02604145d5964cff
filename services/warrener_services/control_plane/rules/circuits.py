"""Circuit breakers: after several consecutive faults, a target receives only probes, with exponential backoff."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from warrener.model.pools import qualify_name, split_name
from warrener.model.task_queues import get_queue_app, get_queue_target

FAULT_THRESHOLD = 5
INITIAL_PROBE_DELAY = timedelta(seconds=5)
MAX_PROBE_DELAY = timedelta(minutes=5)
CIRCUIT_NAME_PATTERN = r"^(target|external|host):[a-z0-9\[][a-z0-9.:\]_-]{0,200}(@[a-z0-9_+-]{1,1000})?$"


class Circuit(NamedTuple):
    """The circuit breaker of a target that has had faults. A healthy target has no row.

    A circuit that an operator opened manually has no `next_try_at`, and is never probed.
    """

    name: str
    at: datetime
    """The time of the latest fault."""
    reason: str = ""
    faults: int = 0
    opened_at: datetime | None = None
    next_try_at: datetime | None = None
    probes: int = 0
    prober: int | None = None
    """The shard whose leader is allowed to send the latest probe."""

    def record_fault(self, reason: str, now: datetime) -> Circuit:
        """Return the circuit after another fault. A fault long after the previous one restarts the count."""
        if self.opened_at is not None:
            return self if self.next_try_at is None else self._replace(at=now, reason=reason)
        faults = 1 + self.faults * (now - self.at <= MAX_PROBE_DELAY)
        return Circuit(
            self.name,
            now,
            reason,
            faults,
            *((now, now + INITIAL_PROBE_DELAY) if faults >= FAULT_THRESHOLD else (None, None)),
        )

    def can_probe(self, now: datetime) -> bool:
        """Return whether it is time to test the unavailable target again. It also is if the clock was set back."""
        return self.next_try_at is not None and not now < self.next_try_at <= now + MAX_PROBE_DELAY

    def record_probe(self, prober: int | None, now: datetime) -> Circuit:
        delay = min(INITIAL_PROBE_DELAY * 2 ** min(self.probes + 1, 16), MAX_PROBE_DELAY)
        return self._replace(probes=self.probes + 1, prober=prober, next_try_at=now + delay)

    def describe_block_reason(self) -> str:
        """Return a message that explains why tasks are waiting for this open circuit."""
        next_step = (
            f"next try {self.next_try_at:%H:%M:%S} UTC"
            if self.next_try_at
            else f"until `warrener resume circuit/{self.name}`"
        )
        return f"blocked: {self.name} down since {self.opened_at:%Y-%m-%d %H:%M:%S} UTC ({self.reason}), {next_step}"


def get_circuit_name(pool_queue: str) -> str | None:
    """Return the name of the circuit breaker that guards a task queue, or None for the `env` and `stage` queues.

    The name is `external:APP` for the queue of a Python app, and `target:TARGET` for that of a job target. Each
    worker pool has its own circuits, so the queue `job.hpc@lab` is guarded by `target:hpc@lab`.
    """
    pool, task_queue = split_name(pool_queue)
    app = get_queue_app(task_queue)
    target = get_queue_target(task_queue)
    name = f"external:{app}" if app else target and f"target:{target}"
    return name and qualify_name(pool, name)
