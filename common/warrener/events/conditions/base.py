"""The finding of a look at a condition, and the inquiry that all looks of one turn share."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple, TypeVar

from warrener.core.json_utils import Json
from warrener.db.rows.events import WakeReason
from warrener.events.journal import Journal
from warrener.messages.sensors import LookAt, Sighting

T = TypeVar("T")
Fields = Mapping[str, Json]
MOST_KEYS = 50
"""A condition with more keys has an interest in their whole topic, and lends to no more runs than these."""
_NAMED = 5
_A_QUERY = 500_000


class WaitFinding(NamedTuple):
    """The state of a condition: it is open without a `reason`.

    `progress` is given to the next look, which comes at `again_at`, or by one of the `interests`. `reads`: the offsets
    of the versions in its value. `searches`: how often the look may have asked a rhythm for a time.
    """

    reason: WakeReason | None
    says: str
    value: Json = None
    progress: Mapping[str, Json] = {}
    interests: Sequence[tuple[str, str]] = ()
    again_at: datetime | None = None
    reads: Sequence[int] = ()
    searches: int = 0


class WantedLook(NamedTuple):
    """A look, the workers that can take it, and the circuit that hears of its faults."""

    look: LookAt
    lane: str
    site: str | None
    circuit: str | None


@dataclass(slots=True)
class Lookout:
    """The looks that workers should take, and their last sightings. If it is lost, they look again."""

    wanted: dict[str, WantedLook] = field(default_factory=dict)
    seen: dict[str, tuple[datetime, Sighting]] = field(default_factory=dict)


@dataclass(slots=True)
class Inquiry:
    """One turn at the waits. Thousands may wait for the same, so each question is asked once."""

    journal: Journal
    lookout: Lookout
    answers: dict[Hashable, Any] = field(default_factory=dict)

    def once(self, question: Hashable, ask: Callable[[], T]) -> T:
        if question not in self.answers:
            self.journal.work += _A_QUERY
            self.answers[question] = ask()
        found: T = self.answers[question]
        return found


def some_of(names: Sequence[str]) -> str:
    """Name the first few."""
    return ", ".join(names[:_NAMED]) + (f" and {len(names) - _NAMED:,} more" if len(names) > _NAMED else "")
