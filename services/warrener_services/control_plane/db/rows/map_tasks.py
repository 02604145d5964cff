"""Row types for maps, which are tasks that run once for each item of a list."""

from __future__ import annotations

from dataclasses import dataclass, field

from warrener.model.ids import RunId, TaskRef


@dataclass(slots=True)
class MapTaskRow:
    """The progress of a map whose items have been determined.

    Each item is a task in the map's run, and `first` is the task number of the first item.

    `size` is 0 if the map used to have items, but ran again and ended without any. It is also 0 while the items are
    being read or built. In that case, the counters count the reader task, if there is one.
    """

    run: RunId
    n: int
    shard: int
    first: int
    size: int
    created: int = 0
    ended: int = 0
    failed: int = 0
    is_open: bool = True
    """Whether the map's items are still in progress."""
    succeeded: int = 0
    skipped: int = 0
    cached: int = 0
    """How many of the succeeded items got a cached result."""

    @property
    def ref(self) -> TaskRef:
        return TaskRef(self.run, self.n)

    @property
    def reader(self) -> TaskRef:
        """The task that reads the items from a file, for an open map that has no items yet."""
        return TaskRef(self.run, self.first)

    @property
    def other_count(self) -> int:
        """The number of created items that have neither succeeded nor been skipped."""
        return self.created - self.succeeded - self.skipped

    def is_waiting_for(self, n: int) -> bool:
        """Return whether task number `n` is one of this map's items, or the task that reads its items from a file."""
        return self.first <= n < self.first + (self.size or self.created)


@dataclass(frozen=True, slots=True)
class MapItemCounts:
    """A map's number of items, the numbers of the created ones by state, and the number that got a cached result."""

    size: int
    counts: dict[str, int] = field(default_factory=dict)
    cached: int = 0


@dataclass(frozen=True, slots=True)
class MapItemChunkRow:
    """A chunk of a map's items as a JSON list. `first` is the index of the chunk's first item in the whole list."""

    run: RunId
    n: int
    first: int
    items: str
