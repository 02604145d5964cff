"""Maps: tasks that run once for each item of a list."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Protocol

from warrener.core.ids import RunId, TaskRef
from warrener.core.task_states import TaskState


@dataclass(slots=True)
class MapRow:
    """A map whose items are found. Its items are tasks of its run: `first` is the number of the first one's task.

    `size` is 0 if it had items before, ran again, and ended without any. It is also 0 while the file of its items is
    read: then `made` and `ended` count its reader.
    """

    run: RunId
    n: int
    shard: int
    first: int
    size: int
    made: int = 0
    ended: int = 0
    failed: int = 0
    is_open: bool = True
    """Whether its items go on."""

    @property
    def ref(self) -> TaskRef:
        return TaskRef(self.run, self.n)

    @property
    def reader(self) -> TaskRef:
        """The task that reads the file of an open map without items."""
        return TaskRef(self.run, self.first)

    def is_waiting_for(self, n: int) -> bool:
        """Tell whether an open map waits for the task of this number: one of its items, or its reader."""
        return self.first <= n < self.first + (self.size or self.made)


@dataclass(frozen=True, slots=True)
class MapItemsRow:
    """Some items of a map, as a list in JSON; `first` is the place of the first of them."""

    run: RunId
    n: int
    first: int
    items: str


class MapQueries(Protocol):
    """Maps and their items."""

    def list_open(self, shards: Collection[int]) -> Sequence[MapRow]:
        """Return the maps whose items go on."""
        ...

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, MapRow]: ...
    def get_last_task_number(self, run: RunId) -> int:
        """Return the greatest number that a task of a run has, or will have as an item."""
        ...

    def get_item_chunk(self, ref: TaskRef, index: int) -> MapItemsRow | None:
        """Return the part with the item of this place."""
        ...

    def list_chunk_starts(self, ref: TaskRef) -> Sequence[int]:
        """Return the place of the first item of each part."""
        ...

    def list_item_results(self, map_row: MapRow) -> Sequence[tuple[int, TaskState, str | None]]:
        """Return the number, state and output of each item that was begun, in their order."""
        ...

    def get_progress(self, run: RunId, only: int | None = None) -> dict[int, tuple[int, dict[str, int]]]:
        """Return how many items each map of a run has, and how many are in each state, by the number of the map.

        `only`: the number of the one map to look at.
        """
        ...
