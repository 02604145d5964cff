"""The fault rates of one seed."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random


@dataclass(slots=True)
class FaultRates:
    """The probability of each fault per operation or step. All of them are zero once the faults have stopped."""

    publish_lost: float = 0.0
    confirm_lost: float = 0.0
    duplicated: float = 0.0
    delayed: float = 0.0
    disconnect_on_ack: float = 0.0
    store_before: float = 0.0
    store_rolled_back: float = 0.0
    store_after: float = 0.0
    spool: float = 0.0
    block: float = 0.0
    """The probability that a process blocks for a long time just after it has read the clock."""
    per_step: float = 0.0
    """The probability that the simulator injects a fault after a step."""

    @classmethod
    def draw(cls, rng: Random) -> FaultRates:
        def sometimes(high: float) -> float:
            return rng.choice((0.0, high / 10, high / 3, high))

        return cls(
            publish_lost=sometimes(0.1), confirm_lost=sometimes(0.1), duplicated=sometimes(0.15),
            delayed=sometimes(0.3), disconnect_on_ack=sometimes(0.02), store_before=sometimes(0.02),
            store_rolled_back=sometimes(0.02), store_after=sometimes(0.02), spool=sometimes(0.05),
            block=sometimes(0.0003), per_step=rng.choice((0.0, 0.001, 0.003, 0.006)),
        )  # fmt: skip

    def stop(self) -> None:
        for name in self.__slots__:
            setattr(self, name, 0.0)
