"""The result of checking a wait condition, and the context that all checks in one pass share."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple, TypeVar

from warrener.formats.json_utils import Json
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.model.ids import DEFAULT_PROJECT, RunId
from warrener_services.control_plane.db.rows.events import TaskWakeReason
from warrener_services.control_plane.events.journal import EventJournal

T = TypeVar("T")
MAX_INTEREST_KEYS = 50
"""A condition with more keys than this subscribes to their whole topic."""
_MAX_LISTED_NAMES = 5


class WaitConditionResult(NamedTuple):
    """The result of checking one condition.

    Attributes:
        reason: Why the wait for the condition has ended, or None if it is still pending.
        message: A description of the condition's state, for users.
        value: The value that the task receives in `awaited`.
        interests: The (topic, key) pairs whose changes trigger the next check.
        recheck_at: When to check again even if nothing has changed.
        read_offsets: The journal offsets of the data set versions in `value`.
        search_count: An upper bound for the number of schedule searches that the check performed.
        awaited_runs: The active runs without which the condition cannot be met.
    """

    reason: TaskWakeReason | None
    message: str
    value: Json = None
    interests: Sequence[tuple[str, str]] = ()
    recheck_at: datetime | None = None
    read_offsets: Sequence[int] = ()
    search_count: int = 0
    awaited_runs: Sequence[RunId] = ()


class SensorRequest(NamedTuple):
    """A sensor check, the task queue and site whose workers can run it, and the circuit that counts its failures."""

    check: SensorCheck
    task_queue: str
    site: str | None
    circuit: str | None
    project: str = DEFAULT_PROJECT
    """The project that waits for the result. Only the worker pools that serve it may run the check."""


@dataclass(slots=True)
class SensorCache:
    """The file, URL and job checks that are waiting to be sent to workers, and their latest results.

    If this cache is lost, the checks are repeated.
    """

    requests: dict[str, SensorRequest] = field(default_factory=dict)
    results: dict[str, tuple[datetime, SensorResult]] = field(default_factory=dict)


@dataclass(slots=True)
class WaitCheckContext:
    """The data shared by all wait condition checks in one transaction.

    It caches query results, because thousands of waits may need the same query.
    """

    journal: EventJournal
    sensors: SensorCache
    cache: dict[Hashable, Any] = field(default_factory=dict)

    def get_or_compute(self, key: Hashable, compute: Callable[[], T]) -> T:
        if key not in self.cache:
            self.cache[key] = compute()
        found: T = self.cache[key]
        return found


def format_names(names: Sequence[str]) -> str:
    """Join the first few names, and summarize the rest as "and N more"."""
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (
        f" and {len(names) - _MAX_LISTED_NAMES:,} more" if len(names) > _MAX_LISTED_NAMES else ""
    )
