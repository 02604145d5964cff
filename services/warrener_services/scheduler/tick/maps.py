"""Tracks the maps that one tick opens or changes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from warrener.model.ids import TaskRef
from warrener.scheduling.joins import EdgeCondition
from warrener.workflows.planning.map_items import MapItem, parse_item_chunk
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import MapTaskChanges
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.maps import ActiveMaps

_MAX_RECENT_ROWS = 10_000


class TickMaps:
    """A tick's changes to maps, and the work on their items that the propagate phase still has to do."""

    def __init__(self, tx: Transaction, changes: MapTaskChanges, active: ActiveMaps) -> None:
        self._tx = tx
        self._changes = changes
        self._active = active
        self._loaded: dict[TaskRef, MapTaskRow | None] = {}
        self.new: dict[TaskRef, MapTaskRow] = {}
        self.changed: dict[TaskRef, MapTaskRow] = {}
        self.opened: list[TaskRow] = []
        """The newly opened maps with successors, some of which may follow them item by item."""
        self.spec_bytes = 0
        """The total size of the specs of the new items. Each may hold a copy of a large parameter."""
        self.postponed: set[TaskRef] = set()
        """The maps whose next items must wait for the next tick."""
        self.unstarted_items: list[TaskRow] = []
        """The new items that await, produce, defer or are cached, and so must go through `start_task`."""
        self.finished_upstream_items: list[tuple[TaskRow, EdgeCondition | None, TaskRow]] = []
        """The edges from a map item that has already finished to a newly created item that follows it."""
        self.following_items: dict[TaskRef, list[tuple[EdgeCondition | None, TaskRow]]] = defaultdict(list)
        """For each task, the map items and generated tasks whose dependency on it this tick has created."""

    def save(self, row: MapTaskRow, *, is_new: bool = False) -> None:
        """Mark a map's row to be saved when this tick commits."""
        if is_new:
            self.new[row.ref] = row
            self.changed.pop(row.ref, None)
        elif row.ref not in self.new:
            self.changed[row.ref] = row

    def get_changed(self, ref: TaskRef) -> MapTaskRow | None:
        """Return a map's row if this tick has created or changed it, otherwise None."""
        return self.new.get(ref) or self.changed.get(ref)

    def get_row(self, ref: TaskRef) -> MapTaskRow | None:
        """Return the row with a map's item counts, including this tick's changes, or None if the task has no items."""
        active = self._active.get(ref)
        row = active.row if active else self.get_changed(ref) or self._active.recent_rows.get(ref)
        if row is None and ref not in self._loaded:
            self._loaded[ref] = self._tx.maps.load([ref]).get(ref)
        row = row or self._loaded[ref]
        return row if row is not None and row.size else None

    def iter_items(self, ref: TaskRef) -> Iterator[MapItem]:
        """Return the items of a map. They are read now and parsed on demand, which may be after this tick."""
        new = [chunk for chunk in self._changes.new_items if (chunk.run, chunk.n) == ref]
        return (item for chunk in new or self._tx.maps.list_chunks(ref) for item in parse_item_chunk(chunk.items))

    def get_item_chunk(self, ref: TaskRef, position: int) -> tuple[int, list[MapItem]]:
        """Return the start index and the items of the chunk of a map's list that contains `position`."""
        new = [chunk for chunk in self._changes.new_items if (chunk.run, chunk.n) == ref and chunk.first <= position]
        chunk = new[-1] if new else self._tx.maps.get_item_chunk(ref, position)
        assert chunk is not None, "the map's item list must contain this position"
        return chunk.first, parse_item_chunk(chunk.items)

    def finalize(self) -> None:
        self._changes.new = list(self.new.values())
        self._changes.updated = list(self.changed.values())
        if len(self._active.recent_rows) > _MAX_RECENT_ROWS:
            self._active.recent_rows.clear()
        self._active.recent_rows |= self.changed | self.new
