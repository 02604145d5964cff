"""The finding of a look at a condition, and the inquiry that all looks of one turn share."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple, TypeVar

from warrener.core.json_utils import Json
from warrener.db.rows.events import WakeReason
from warrener.events.journal import EventJournal
from warrener.messages.sensors import SensorCheck, SensorResult

T = TypeVar("T")
JsonObject = Mapping[str, Json]
MAX_INTEREST_KEYS = 50
"""A condition with more keys has an interest in their whole topic, and lends to no more runs than these."""
_MAX_LISTED_NAMES = 5
_QUERY_COST = 500_000


class ConditionResult(NamedTuple):
    """The state of a condition: it is open without a `reason`.

    `progress` is given to the next look, which comes at `recheck_at`, or by one of the `interests`. `reads`: the offsets
    of the versions in its value. `searches`: how often the look may have asked a rhythm for a time.
    """

    reason: WakeReason | None
    message: str
    value: Json = None
    progress: Mapping[str, Json] = {}
    interests: Sequence[tuple[str, str]] = ()
    recheck_at: datetime | None = None
    read_offsets: Sequence[int] = ()
    search_count: int = 0


class SensorRequest(NamedTuple):
    """A look, the workers that can take it, and the circuit that hears of its faults."""

    check: SensorCheck
    task_queue: str
    site: str | None
    circuit: str | None


@dataclass(slots=True)
class SensorCache:
    """The looks that workers should take, and their last sightings. If it is lost, they look again."""

    requests: dict[str, SensorRequest] = field(default_factory=dict)
    results: dict[str, tuple[datetime, SensorResult]] = field(default_factory=dict)


@dataclass(slots=True)
class CheckContext:
    """One turn at the waits. Thousands may wait for the same, so each question is asked once."""

    journal: EventJournal
    sensors: SensorCache
    cache: dict[Hashable, Any] = field(default_factory=dict)

    def get_or_compute(self, key: Hashable, compute: Callable[[], T]) -> T:
        if key not in self.cache:
            self.journal.cost += _QUERY_COST
            self.cache[key] = compute()
        found: T = self.cache[key]
        return found


def format_names(names: Sequence[str]) -> str:
    """Name the first few."""
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (
        f" and {len(names) - _MAX_LISTED_NAMES:,} more" if len(names) > _MAX_LISTED_NAMES else ""
    )
